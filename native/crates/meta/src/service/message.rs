//! The messages that services exchange, over one mutually authenticated connection per pair of
//! peers (`docs/internals/formats/meta.md`, section 5).

use std::collections::BTreeSet;

use bytes::Bytes;
use shoal_local::ReportKind;
use shoal_state::codec::{DecodeError, Reader, codec_enum, encode_lowest};
use shoal_state::hex::{Hex, ProcessNonce, ProposalId};
use shoal_state::level;
use shoal_state::{Outcome, Proposal, TimelineTail};
use shoal_types::{DiskId, HeadEpoch, VolumeId};

use crate::follow::{FollowReply, FollowRequest};
use crate::raft::MESSAGE_BYTES_MAX;
use crate::service::{LinkReport, TimeReport};

/// A message between two services, encoded as a level byte, a tag byte and the fields.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "a message lives only until it is sent or handled")]
pub enum ServiceMessage {
    /// Carries a Raft message.
    Raft {
        /// An encoded [`crate::raft::RaftMessage`].
        bytes: Bytes,
        /// The sender's history, if it leads.
        timeline: TimelineTail,
    },
    /// Forwards a proposal to the leader.
    Propose {
        /// The leader sets its timestamp.
        proposal: Proposal,
    },
    /// Asks the leader for a volume's head (rule 11).
    TakeHead {
        /// The ID of the resulting proposal.
        id: ProposalId,
        /// The volume whose head is requested.
        volume: VolumeId,
        /// The sender's data process.
        process: ProcessNonce,
        /// The sender's attachment generation.
        generation: u64,
        /// The current head epoch, for compare-and-set.
        expected: HeadEpoch,
    },
    /// Notifies the proposer that its proposal was not appended. The outcome of an appended one
    /// reaches it through the log.
    NotProposed {
        /// The ID of the proposal.
        id: ProposalId,
        /// The reason, which determines whether the proposer retries.
        why: ProposeRefused,
    },
    /// Asks the leader for the index of a linearizable read.
    Read {
        /// Chosen by the sender and echoed in the reply.
        request: u64,
    },
    /// Replies to `Read`.
    ReadAnswer {
        /// The number of the request.
        request: u64,
        /// A state at this index includes everything committed before the request.
        index: u64,
    },
    /// Asks the leader for a lease.
    Renew {
        /// Chosen by the sender and echoed in the grant.
        sequence: u64,
        /// The sender's data process.
        process: ProcessNonce,
        /// The highest cluster level that the sender supports.
        level: u32,
        /// The sender's wall clock, in ms since the Unix epoch.
        wall_ms: u64,
        /// Whether the sender needs the grant at once, so that the leader must not wait for other renewals.
        is_urgent: bool,
    },
    /// Grants a lease.
    Granted {
        /// The number of the request.
        sequence: u64,
        /// The length of the lease, counted from when the request was sent.
        duration_ms: u64,
        /// The holder must apply the log up to this index before it relies on the lease.
        applied: u64,
        /// The cluster time.
        time: TimeReport,
        /// The leader's history.
        timeline: TimelineTail,
    },
    /// Releases the sender's lease. Its heads must have stopped serving before this is sent.
    EndSession {
        /// The data process that held the lease.
        process: ProcessNonce,
    },
    /// Reports a failed disk to the leader.
    Report {
        /// The disk that the sender cannot use.
        disk: DiskId,
        /// The symptom.
        kind: ReportKind,
    },
    /// Notifies a peer that other peers can reach the disk which it has reported as failed, so that
    /// its own connections are at fault.
    Blamed {
        /// The reported disk.
        disk: DiskId,
    },
    /// Asks a voter for newer state.
    Follow {
        /// The sender's applied index.
        request: FollowRequest,
    },
    /// Replies to `Follow`.
    Followed {
        /// The entries or the snapshot.
        reply: FollowReply,
        /// The sender's history.
        timeline: TimelineTail,
    },
    /// Redirects a request, because the sender is not the leader or not a Raft member.
    NotLeader {
        /// The ID of the presumed leader, or 0 if it is unknown.
        leader: u64,
    },
    /// The sender was a voter and lost its log, so it must never vote again.
    LostLog {},
    /// The sender is a voter that needs the authority key in order to admit peers.
    KeyWanted {},
    /// Announces the sender's incarnation. A recipient with an older one stops serving and follows
    /// the sender.
    Superseded {
        /// The sender's incarnation.
        incarnation: u32,
    },
    /// Asks for the newest state of the recipient and its disks, before a recovery (rule 38).
    Survey {
        /// Whether the reply should carry that state, and not only its index.
        wants_state: bool,
    },
    /// Replies to `Survey`.
    Surveyed {
        /// The log index of the state.
        index: u64,
        /// The disks that the sender has read.
        disks: BTreeSet<DiskId>,
        /// The encoded state, or nothing.
        state: Bytes,
    },
    /// Sends the authority's secret key to a voter.
    Key {
        /// The Ed25519 seed.
        seed: Hex<32>,
    },
    /// The sender's control process is unresponsive, so the sender could not plan rebuilds as the
    /// leader.
    ControlSilent {},
    /// Reports the sender's faulty links to the leader.
    Links {
        /// The state of the sender's links. It replaces the sender's previous report.
        report: LinkReport,
    },
    /// Asks for `Links`, because another peer cannot reach the recipient.
    LinksWanted {},
    /// The sender is the only voter of a cluster with a tie-breaker. The recipient may not know yet that
    /// it has lost its vote.
    OnlyVoter {},
    /// Sends a restricted client its view, before the reply to a `Read` or with the outcome of a proposal.
    View {
        /// The encoded view.
        state: Bytes,
        /// The ID that the proposal has in the log, and its outcome.
        answer: Option<(ProposalId, Outcome)>,
    },
}

/// The reason why a proposal was not appended to the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposeRefused {
    /// The recipient is not the leader. The proposer retries.
    NotLeader {
        /// The ID of the presumed leader, or 0 if it is unknown.
        leader: u64,
    },
    /// The leader cannot accept proposals now. The proposer retries.
    Busy,
    /// The proposal exceeds the size limit.
    TooLarge,
    /// Only the leader's own service may propose this command.
    LeaderOnly,
    /// The leader decided the outcome without using the log.
    Rejected {
        /// The final result for the proposer.
        outcome: Outcome,
    },
}

impl ServiceMessage {
    /// Encodes the message for a cluster at `cluster_level`, without the fields of higher levels. The
    /// first byte is the level of the layout, which is the lowest that expresses the rest.
    pub fn encode_for(&self, cluster_level: u32) -> Vec<u8> {
        let (level, mut bytes) = encode_lowest(&[0], self, cluster_level);
        bytes[0] = u8::try_from(level).expect("there are fewer than 256 levels");
        bytes
    }

    /// Encodes the message with all of its fields.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_for(level::supported())
    }

    /// Returns the sender's history, if the recipient may build on it.
    pub fn timeline(&self) -> Option<&TimelineTail> {
        match self {
            Self::Raft { timeline, .. }
            | Self::Granted { timeline, .. }
            | Self::Followed { timeline, .. } => Some(timeline),
            _ => None,
        }
    }

    /// Returns the ID in an encoded [`Self::Propose`] of any level.
    pub fn peek_proposal_id(bytes: &[u8]) -> Option<ProposalId> {
        const PROPOSE_TAG: u8 = 2;
        let [_level, PROPOSE_TAG, proposal @ ..] = bytes else { return None };
        proposal.first_chunk().copied().map(Hex)
    }

    /// Decodes the output of [`Self::encode_for`].
    ///
    /// # Errors
    /// If the bytes are malformed, too long or need a level that this version does not support.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        if bytes.len() > MESSAGE_BYTES_MAX + 64 {
            let value = bytes.len() as u64;
            let max = MESSAGE_BYTES_MAX as u64;
            return Err(DecodeError::TooLong { what: "message", value, max });
        }
        let level = Reader::new(bytes).u8()?;
        Reader::at_level(&bytes[1..], level.into())?.get_last()
    }
}

// The tag 40 is retired.
codec_enum!(ServiceMessage: u8 {
    1 => Raft { bytes, timeline since 5 },
    2 => Propose { proposal },
    3 => TakeHead { id, volume, process, generation, expected },
    4 => NotProposed { id, why },
    5 => Read { request },
    6 => ReadAnswer { request, index },
    7 => Renew { sequence, process, level, wall_ms, is_urgent since 3 },
    8 => Granted { sequence, duration_ms, applied, time, timeline since 5 },
    9 => EndSession { process },
    10 => Report { disk, kind },
    11 => Blamed { disk },
    12 => Follow { request },
    13 => Followed { reply, timeline since 5 },
    14 => NotLeader { leader },
    15 => LostLog {},
    16 => KeyWanted {},
    17 => Key { seed },
    18 => Superseded { incarnation },
    19 => ControlSilent {},
    50 since 2 => Survey { wants_state },
    51 since 2 => Surveyed { index, disks, state },
    60 since 2 => Links { report },
    61 since 2 => LinksWanted {},
    70 since 2 => OnlyVoter {},
    90 since 2 => View { state, answer },
});
codec_enum!(ProposeRefused: u8 {
    1 => NotLeader { leader }, 2 => Busy, 3 => TooLarge, 4 => LeaderOnly, 5 => Rejected { outcome },
});
