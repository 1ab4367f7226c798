//! The payload of a Raft log entry: a command with its ID and timestamp.

use crate::codec::{Codec, DecodeError, Reader, codec_struct};
use crate::hex::ProposalId;
use crate::state::Command;
use crate::state::limits::{LEVEL_NEWEST, PROPOSAL_BYTES_MAX};

/// A command together with the nondeterministic inputs that applying it needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The idempotency key. A retry has the same ID, is not applied again, and returns the first
    /// outcome.
    pub id: ProposalId,
    /// The cluster time at which the leader appended the proposal, in ms since the Unix epoch. A
    /// value below the time of the state leaves that unchanged.
    pub time_ms: u64,
    /// The change to apply.
    pub command: Command,
}

codec_struct!(Proposal { id, time_ms, command });

impl Proposal {
    /// Encodes the proposal for the log.
    ///
    /// # Errors
    /// The encoded size in bytes, if it exceeds [`PROPOSAL_BYTES_MAX`].
    pub fn encode(&self) -> Result<Vec<u8>, usize> {
        let bytes = crate::codec::encode(self);
        if bytes.len() > PROPOSAL_BYTES_MAX { Err(bytes.len()) } else { Ok(bytes) }
    }

    /// Decodes a proposal.
    ///
    /// # Errors
    /// If the bytes are malformed or too long, or if the command raises the cluster level beyond
    /// [`LEVEL_NEWEST`].
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        if bytes.len() > PROPOSAL_BYTES_MAX {
            let (value, max) = (bytes.len() as u64, PROPOSAL_BYTES_MAX as u64);
            return Err(DecodeError::TooLong { what: "proposal", value, max });
        }
        let mut reader = Reader::new(bytes);
        let proposal = Self::get(&mut reader)?;
        reader.finish()?;
        // This peer must halt: it would otherwise apply later commands under outdated rules.
        match proposal.command {
            Command::SetClusterLevel { level } if level > LEVEL_NEWEST => {
                let found = u64::from(level);
                Err(DecodeError::Incompatible { what: "cluster level", found })
            }
            _ => Ok(proposal),
        }
    }
}
