//! The results of the methods that concern membership, recovery and the cluster state.

use serde::{Deserialize, Serialize};
use shoal_meta::hex::{ClusterId, TokenHash};
use shoal_meta::service::LogSource;
use shoal_meta::state::{OutcomeView, StateChanges, StateView};
use shoal_types::{DiskId, MapEpoch, PeerId};
use ts_rs::TS;

/// The identity of the data process.
#[derive(Clone, Debug, Serialize, TS)]
pub struct Hello {
    /// The protocol version of this connection.
    pub protocol: u32,
    /// The version of the program.
    pub version: String,
    /// The process ID.
    pub pid: u32,
    /// The start time of the process, in milliseconds since the Unix epoch.
    pub started_at_ms: u64,
    /// The ID of this peer, if it is in a cluster.
    pub peer_id: Option<PeerId>,
    /// The ID of the cluster, if this peer is in one.
    pub cluster_id: Option<ClusterId>,
}

/// The place of this peer in the cluster that it created or joined.
#[derive(Clone, Debug, Serialize, TS)]
pub struct Membership {
    /// The ID of the cluster.
    pub cluster_id: ClusterId,
    /// The ID that the cluster assigned to this peer.
    pub peer_id: PeerId,
}

/// A new join token.
#[derive(Clone, Debug, Serialize, TS)]
pub struct CreatedToken {
    /// The token, which contains a secret.
    pub token: String,
    /// The hash under which the cluster state lists the token.
    pub hash: TokenHash,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub expires_at_ms: u64,
}

/// The result of `cluster.recover`.
#[derive(Clone, Debug, Serialize, TS)]
pub struct RecoveredCluster {
    /// The cluster's incarnation, which each recovery raises: the current one in a dry run,
    /// otherwise the new one.
    pub incarnation: u32,
    /// The log index of the newest state that is present, from which the cluster continues.
    pub index: u64,
    /// The cluster time of that state, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The names of the peers that have not answered.
    pub absent_peers: Vec<String>,
    /// The disks whose state no present peer has read.
    pub absent_disks: Vec<DiskId>,
    /// The absent disks without which a volume cannot serve.
    pub needed_disks: Vec<DiskId>,
}

/// The newest state backup that `cluster.recover_from_disks` found, and the disks that it read.
#[derive(Clone, Debug, Serialize, TS)]
pub struct RestoredCluster {
    /// The name of the cluster.
    pub name: String,
    /// The ID of the cluster.
    pub cluster_id: ClusterId,
    /// The incarnation of the backup in a dry run, otherwise the new incarnation.
    pub incarnation: u32,
    /// The map epoch of the backup.
    pub map_epoch: MapEpoch,
    /// The log index of the backup.
    pub index: u64,
    /// The cluster level of the backup.
    pub level: u32,
    /// The cluster time of the backup, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The number of active volumes.
    pub volumes: usize,
    /// Every disk that the backup lists.
    pub disks: Vec<RestoredDisk>,
    /// The paths of the disks that do not hold the newest backup.
    pub older: Vec<String>,
    /// The paths of the disks that have served under a newer state, of which they have no copy.
    pub newer: Vec<String>,
    /// The paths of the disks whose stores the backup does not list.
    pub unknown: Vec<String>,
    /// The disks that could not be read, each with the reason.
    pub unreadable: Vec<String>,
    /// The ID of this peer in the restored cluster. Absent in a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub peer_id: Option<PeerId>,
}

/// A disk that a state backup lists.
#[derive(Clone, Debug, Serialize, TS)]
pub struct RestoredDisk {
    /// The ID of the disk.
    pub disk: DiskId,
    /// The name of the peer that owned it.
    pub peer: String,
    /// The path that the disk had on its former peer.
    pub was_at: String,
    /// The path of the disk on this peer, if it is among the disks that were read.
    pub found_at: Option<String>,
}

/// The result of `state.get`.
#[derive(Clone, Debug, Serialize, TS)]
#[serde(untagged)]
pub enum StateReply {
    /// The whole state, because the client's is absent, unknown or too old.
    Whole(Box<LocalState>),
    /// The changes since the client's state.
    Delta(Box<StateDelta>),
    /// The client's state is current.
    Unchanged(UnchangedState),
}

/// The cluster state as this peer has applied it, and this peer's view of the consensus group.
#[derive(Clone, Debug, Serialize, TS)]
#[ts(rename = "ClusterState")]
pub struct LocalState {
    /// This peer's view of the consensus group.
    #[serde(flatten)]
    pub status: LocalStatus,
    /// The replicated state.
    #[serde(flatten)]
    pub state: StateView,
}

/// The changes since the state whose tag the client sent.
#[derive(Clone, Debug, Serialize, TS)]
pub struct StateDelta {
    /// This peer's current view of the consensus group.
    pub status: LocalStatus,
    /// The changes of the replicated state.
    pub changes: StateChanges,
}

/// This peer's view of the consensus group.
#[derive(Clone, Debug, Serialize, TS)]
pub struct LocalStatus {
    /// An opaque value that changes whenever the status or the replicated state does.
    pub tag: String,
    /// The leader, if this peer knows of one.
    pub leader: Option<PeerId>,
    /// Whether this peer is the leader.
    pub is_leader: bool,
    /// Whether this peer is in contact with a leader.
    pub reachable: bool,
    /// The error that prevents this peer from writing its consensus log, and thus from voting.
    pub log_fault: Option<String>,
    /// Whether this peer has voted and its consensus log was since lost or rolled back.
    pub lost_log: bool,
    /// A peer that continues from a different recovery of the cluster.
    pub rival: Option<RivalPeer>,
    /// A peer that leads as the only voter, although this one does too.
    #[ts(optional = nullable)]
    pub other_only_voter: Option<PeerId>,
    /// A leader that lacks changes which this peer has committed. This peer then ignores the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub rolled_back_leader: Option<PeerId>,
    /// Whether the cluster has removed this peer. The state is then the last one that it received.
    pub removed: bool,
    /// Set if this process was refused as a clone of a running peer. It then serves nothing.
    pub duplicate: Option<DuplicatePeer>,
    /// The highest cluster level that this peer supports.
    pub level_newest: u32,
}

/// The addresses of two processes with this peer's identity, as the refusing peer saw them.
#[derive(Clone, Debug, Serialize, TS)]
pub struct DuplicatePeer {
    /// The `HOST:PORT` of the process that keeps the identity.
    pub running: String,
    /// The IP address of this process.
    pub refused: String,
}

/// A peer that continues from a different recovery of the cluster than this one.
#[derive(Clone, Debug, Serialize, TS)]
pub struct RivalPeer {
    /// The ID of that peer.
    pub peer: PeerId,
    /// Whether this peer has stopped serving in favor of the other recovery.
    #[serde(rename = "gives_way")]
    pub yields: bool,
}

/// The reply to a client that already has the current state.
#[derive(Clone, Debug, Serialize, TS)]
pub struct UnchangedState {
    /// The tag that the client sent.
    pub tag: String,
    /// A marker that distinguishes this reply from one that contains a state.
    #[ts(type = "true")]
    pub unchanged: bool,
}

/// The result of `propose`.
#[derive(Clone, Debug, Serialize, TS)]
pub struct Proposed {
    /// Whether the state machine applied or rejected the command.
    pub outcome: OutcomeView,
    /// The log index at which this peer has applied the command.
    pub index: u64,
}

/// The result of `log.take`.
#[derive(Clone, Debug, Serialize, TS)]
pub struct LogDeltas {
    /// The gossip messages in log order, each in base64.
    pub deltas: Vec<String>,
}

/// How the newest change in the state of a peer has reached that peer.
#[derive(Clone, Debug, Serialize, Deserialize, TS)]
pub struct LogArrival {
    /// The ID of the peer.
    pub peer: PeerId,
    /// The log index of the change.
    pub index: u64,
    /// How the change has reached the peer.
    pub source: LogSource,
    /// The time from its proposal until the peer applied it, in milliseconds, if that is known.
    pub delay_ms: Option<u64>,
}

/// The result of `key.set` and `key.import`.
#[derive(Clone, Debug, Serialize, TS)]
pub struct AddedKey {
    /// The ID of the key.
    pub id: shoal_meta::hex::KeyId,
}
