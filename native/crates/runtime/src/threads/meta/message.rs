//! What other threads ask of the cluster state's thread.

use std::sync::mpsc::SyncSender;

use shoal_engine::insync::Probe;
use shoal_meta::hex::{Hex, ProposalId};
use shoal_meta::service::ReportKind;
use shoal_meta::state::{ClusterState, Command};
use shoal_types::{DiskId, HeadEpoch, PeerId, VolumeId};
use shoal_wire::hello::Purpose;

use super::ClusterFile;
use super::handle::{Done, Proposed};
use super::peer_message::PeerMessage;
use crate::net::{DialError, Established};

pub enum MetaMessage {
    /// Begin a cluster with this state; durable before the answer.
    CreateCluster {
        state: Box<ClusterState>,
        answer: SyncSender<Result<(), String>>,
    },
    /// This peer became a member (or found at start that it is one).
    Joined {
        file: Box<ClusterFile>,
    },
    Propose {
        id: ProposalId,
        command: Box<Command>,
        done: Done<Proposed>,
    },
    TakeHead {
        volume: VolumeId,
        generation: u64,
        expected: HeadEpoch,
        done: Done<Proposed>,
    },
    Barrier {
        done: Done<()>,
    },
    Report {
        disk: DiskId,
        kind: ReportKind,
    },
    /// What a disk of this peer keeps is newer than the log by which the peer decides alone.
    StaleLog {
        disk: DiskId,
        state: Box<ClusterState>,
    },
    /// To the data process of another peer.
    SendToPeer {
        to: PeerId,
        message: PeerMessage,
    },
    /// Another peer's connection, for consensus or for questions.
    Accepted(Box<Established>),
    Dialled {
        peer: PeerId,
        purpose: Purpose,
        result: Result<Box<Established>, DialError>,
    },
    /// The leader's own attempt to reach a disk ended.
    Probed {
        disk: DiskId,
        probe: Probe,
    },
    /// Close connections with peers that are members no more.
    MembersChanged,
    /// This peer greets as another one now, so to speak: connections begin anew.
    Reconnect,
    /// This peer is a member no more, and has no state to go by: whoever waits is told.
    Removed,
    /// This peer votes and cannot admit peers: another voter may have the authority's key.
    RequestKey,
    SendKey {
        to: PeerId,
        seed: Hex<32>,
    },
    /// The control process asked for something: it lives.
    ControlAlive,
    /// Give the lease back, then end the thread.
    Stop {
        answer: SyncSender<()>,
    },
}

/// What the metadata thread reports to the supervisor.
pub enum MetaNotice {
    /// The cluster state, or this peer's role in it, changed.
    StateChanged,
    /// The session lease changed.
    Lease {
        /// The expiry on the boot clock, in microseconds; 0 if the lease has ended.
        valid_until_us: u64,
    },
    /// Another voter requests the authority key.
    KeyWanted {
        /// The requesting voter.
        from: PeerId,
    },
    /// Another voter sent the authority key.
    Key {
        /// The seed of the secret key.
        seed: Hex<32>,
    },
    /// This peer yielded to another recovery of the cluster, so its heads must stop.
    Yielded,
    /// Another peer reported that the cluster has removed this peer.
    Removed,
    /// Another data process sent a query, or replied to one.
    Query {
        /// The sending peer.
        from: PeerId,
        /// The query or the reply.
        message: PeerMessage,
    },
}
