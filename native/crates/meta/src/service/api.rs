//! The configuration, inputs and outputs of the service.

use shoal_state::hex::{Hex, ProcessNonce, ProposalId};
use shoal_state::{ClusterState, CommandFailure, Outcome};
use shoal_types::{DiskId, MapEpoch, PeerId};

use crate::raft::RaftConfig;

/// The settings of one peer's service.
#[derive(Clone, Copy, Debug)]
pub struct ServiceConfig {
    /// The ID of this peer.
    pub peer: PeerId,
    /// The identity of this run of the data process.
    pub process: ProcessNonce,
    /// The settings of the Raft node.
    pub raft: RaftConfig,
    /// The interval between Raft ticks. The runtime may tick the service more often.
    pub raft_tick_ms: u64,
    /// The length of the leases that this peer grants as the leader.
    pub lease_ms: u64,
    /// The timeout of a proposal or read. After it, the fate of a proposal is unknown.
    pub deadline_ms: u64,
    /// The interval at which an unanswered request to the leader is repeated.
    pub retry_ms: u64,
    /// How long a voter holds a follower's request while there is nothing new.
    pub follow_hold_ms: u64,
    /// The age at which a failure report expires.
    pub report_age_ms: u64,
    /// Whether this peer, as the leader, chooses and replaces voters automatically.
    pub manages_voters: bool,
    /// Whether read leases are used. All peers must agree, so only the simulator clears it, for the seeds
    /// that were recorded without them.
    pub has_read_leases: bool,
    /// Whether this peer rebuilds a lost log, in order to vote again. Only the simulator clears it, for the
    /// seeds that were recorded without that.
    pub rebuilds_lost_log: bool,
    /// Whether an only voter without a tie-breaker waits for the other servers after a start. Only the
    /// simulator clears it, for the seeds that were recorded without that.
    pub confirms_only_voter: bool,
}

impl ServiceConfig {
    /// Returns the production defaults. `seed` determines the election timeouts.
    pub fn new(peer: PeerId, process: ProcessNonce, seed: u64) -> Self {
        Self {
            peer,
            process,
            raft: RaftConfig::new(peer, seed),
            raft_tick_ms: 100,
            lease_ms: 4_000,
            deadline_ms: 10_000,
            retry_ms: 500,
            follow_hold_ms: 5_000,
            report_age_ms: 5_000,
            manages_voters: true,
            has_read_leases: true,
            rebuilds_lost_log: true,
            confirms_only_voter: true,
        }
    }
}

/// What a peer has on disk when it starts.
pub struct ServiceInit<S> {
    /// The storage for the Raft log, which has not been loaded yet.
    pub log: S,
    /// Whether the storage already contains a log, as it does on a voter or learner.
    pub has_log: bool,
    /// The last state that this peer cached outside the log, if any.
    pub state: Option<ClusterState>,
    /// The peers to contact while no state is known.
    pub contacts: Vec<PeerId>,
}

/// The current time, which the caller reads once per call.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// The time of `CLOCK_BOOTTIME` in ms, for leases and timeouts.
    pub boot_ms: u64,
    /// The time since the Unix epoch, which only checks the cluster time. It may jump.
    pub wall_ms: u64,
}

/// An action or result that the service hands to the runtime.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// Send a message. Delivery may fail silently.
    Send {
        /// The recipient.
        to: PeerId,
        /// An encoded [`super::ServiceMessage`].
        bytes: Vec<u8>,
    },
    /// A local proposal has finished. It is emitted once per proposal, after the local state
    /// reflects it.
    Proposed {
        /// The ID that the caller chose.
        id: ProposalId,
        /// A log index at which the outcome holds, and the outcome.
        result: Result<(u64, Outcome), Unavailable>,
    },
    /// A read barrier has finished. It is emitted once per barrier.
    Barrier {
        /// The token that the caller chose.
        token: u64,
        /// On success, the local state includes everything committed before the barrier was
        /// requested.
        result: Result<(), Unavailable>,
    },
    /// The local state has advanced.
    StateChanged {
        /// The new applied index.
        index: u64,
        /// The current map epoch.
        map_epoch: MapEpoch,
    },
    /// Connect to a disk's store, and pass the result to [`super::MetaService::record_probe`]. Only
    /// the leader probes.
    Probe {
        /// The disk to probe.
        disk: DiskId,
        /// The peer that owns it.
        peer: PeerId,
    },
    /// Connect to a peer, and pass the result to [`super::MetaService::record_peer_probe`].
    ProbePeer {
        /// The peer whose connection has closed.
        peer: PeerId,
    },
    /// Create the tie-breaker's record of a generation with this peer's ID, unless it exists. Then read it,
    /// and pass the result to [`super::MetaService::record_claim`]. It is repeated until then.
    Claim {
        /// The generation and its tie-breaker.
        claim: Box<super::Claim<shoal_state::TieBreaker>>,
    },
    /// Probe the network paths to all peers now. The leader may soon choose which side of a
    /// partition to keep, and the periodic probes would find the failure of an idle link too late
    /// for that.
    ProbeLinks,
    /// A voter requests the authority key. If this peer has it, call
    /// [`super::MetaService::send_key`].
    KeyWanted {
        /// The requesting voter.
        from: PeerId,
    },
    /// Another voter sent the authority key. The runtime must verify it against the public key in
    /// the state.
    Key {
        /// The Ed25519 seed.
        seed: Hex<32>,
    },
    /// Notifies this peer that other peers can reach a disk which it has reported as failed, so the
    /// fault is in its own connections.
    Blamed {
        /// The reported disk.
        disk: DiskId,
    },
    /// This peer's state is superseded, by a later recovery or because its log was rolled back. All
    /// local heads must stop immediately.
    SteppedDown,
    /// A committed command was undone and rejected, because its handler panicked.
    CommandFailed {
        /// The command and its failure.
        failure: CommandFailure,
    },
    /// This peer's Raft log failed. The peer continues without voting.
    LogFailed {
        /// A description for the operator.
        why: String,
    },
}

/// The reason why a proposal or barrier has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unavailable {
    /// No leader answered in time, or too many proposals are waiting. The proposal may still be
    /// applied.
    NoLeader,
    /// The proposal exceeds the size limit.
    TooLarge,
    /// Only the leader's own service may propose this command.
    LeaderOnly,
}

/// The state of a peer's session, as the leader sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, ts_rs::TS)]
#[serde(rename_all = "snake_case")]
pub enum SessionState {
    /// The peer holds a lease from this leader.
    Live,
    /// A lease from an earlier leader may still be valid. This does not show that the peer is
    /// alive, because it has not renewed with this leader.
    Unconfirmed,
    /// Every lease of the peer has expired.
    Lapsed,
    /// The leader's probes found the peer unreachable, although its lease may still be valid.
    Gone,
}
