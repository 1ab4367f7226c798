//! The contents of the Raft log: entries, hard state and snapshots.

use bytes::Bytes;
use shoal_state::codec::{Codec, DecodeError, Reader, Writer, codec_enum, codec_struct};
use shoal_state::limits::PROPOSAL_BYTES_MAX;
use shoal_state::{ConfChange, Voters};
use shoal_types::PeerId;

/// One entry of the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The position in the log, starting at 1.
    pub index: u64,
    /// The term of the leader that created the entry.
    pub term: u64,
    /// What applying the entry does.
    pub payload: Payload,
}

/// The contents of a log entry. Membership changes have a type of their own, so that no protobuf is
/// ever parsed from the disk or the network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    /// The no-op that a new leader appends first.
    Empty,
    /// A command for the cluster state.
    Proposal {
        /// The encoded proposal.
        bytes: ProposalBytes,
    },
    /// A change of the Raft membership.
    Conf {
        /// The peer to add or remove.
        change: ConfChange,
    },
}

/// An encoded proposal. Only its size is validated in the log, because it may come from a newer
/// version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProposalBytes(pub Bytes);

/// The Raft state that must survive a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term that this peer has seen.
    pub term: u64,
    /// The peer that it voted for in that term, or 0.
    pub vote: u64,
    /// A lower bound on the commit index.
    pub commit: u64,
}

/// Identifies a log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The index of the entry.
    pub index: u64,
    /// The term of the entry.
    pub term: u64,
}

/// The cluster state after applying a prefix of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The last entry that the snapshot includes.
    pub at: Position,
    /// A copy of the membership in `state`, so that a snapshot can be checked without decoding it.
    pub voters: Voters,
    /// The output of [`shoal_state::ClusterState::encode`].
    pub state: Bytes,
}

/// The contents of the log as found at startup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The last persisted hard state.
    pub hard_state: HardState,
    /// The latest snapshot. A joining peer has none.
    pub snapshot: Option<Snapshot>,
    /// The position that precedes the first of `entries`.
    pub start: Position,
    /// The consecutive entries after `start`.
    pub entries: Vec<LogEntry>,
    /// The size of a final append that a crash tore. It was never acknowledged and has been
    /// discarded.
    pub torn_bytes: u64,
}

impl Snapshot {
    /// Returns whether `peer` is a voter or learner as of the snapshot.
    pub fn includes(&self, peer: PeerId) -> bool {
        self.voters.contains(peer)
    }
}

impl Codec for ProposalBytes {
    fn put(&self, out: &mut Writer) {
        self.0.put(out);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let bytes = Bytes::get(reader)?;
        if bytes.is_empty() || bytes.len() > PROPOSAL_BYTES_MAX {
            let value = bytes.len() as u64;
            let max = PROPOSAL_BYTES_MAX as u64;
            return Err(DecodeError::TooLong { what: "proposal", value, max });
        }
        Ok(Self(bytes))
    }
}

codec_struct!(LogEntry { index, term, payload });
codec_enum!(Payload: u8 { 1 => Empty, 2 => Proposal { bytes }, 3 => Conf { change } });
codec_struct!(HardState { term, vote, commit });
codec_struct!(Position { index, term });
codec_struct!(Snapshot { at, voters, state });
