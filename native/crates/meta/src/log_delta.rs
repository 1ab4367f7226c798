//! A signed run of committed log entries, which the leader publishes by gossip
//! (`docs/internals/formats/meta.md`, "Log deltas"). The caller supplies the Ed25519 operations.

use shoal_state::codec::{Reader, codec_struct, encode_lowest};
use shoal_state::hex::{ClusterId, PublicKey};
use shoal_state::{Branch, ClusterState, TimelineTail};
use shoal_types::PeerId;

use crate::log_store::LogEntry;

/// The limit on an encoded delta with its signature. It fits into one gossip message.
pub const DELTA_BYTES_MAX: usize = 192 << 10;
/// The text that precedes the signed bytes of a delta, so that no other signature of a peer is
/// valid for one.
const CONTEXT: &[u8] = b"shoal log delta 1\0";

/// An Ed25519 signature.
pub type Signature = [u8; 64];

/// Consecutive committed entries of one incarnation of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDelta {
    /// The cluster that committed the entries.
    pub cluster_id: ClusterId,
    /// The signer's incarnation.
    pub incarnation: u32,
    /// The recovery from which the signer descends.
    pub branch: Branch,
    /// The voter that has applied the entries and signs them.
    pub signer: PeerId,
    /// The log index of the last entry.
    pub last: u64,
    /// The entries that end at `last`. Without any, the delta only announces that index.
    pub entries: Vec<LogEntry>,
    /// The signer's history.
    pub timeline: TimelineTail,
}

codec_struct!(LogDelta { cluster_id, incarnation, branch, signer, last, entries, timeline since 5 });

/// What gossip does with a delta that it has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, ts_rs::TS)]
#[serde(rename_all = "snake_case")]
pub enum DeltaVerdict {
    /// The delta is authentic and new, and is forwarded.
    Accept,
    /// The delta is old, or cannot be checked against this peer's state. It is dropped.
    Ignore,
    /// The delta is malformed or forged. It is dropped.
    Reject,
}

impl LogDelta {
    /// Encodes the log entries for gossip, and appends the signature that `sign` returns for them.
    /// The first byte is the level of the layout, which is the lowest that expresses the delta.
    pub fn seal(&self, sign: impl FnOnce(&[u8]) -> Signature) -> Vec<u8> {
        let (level, mut bytes) = encode_lowest(&[CONTEXT, &[0]].concat(), self, u32::MAX);
        bytes[CONTEXT.len()] = u8::try_from(level).expect("there are fewer than 256 levels");
        bytes.extend(sign(&bytes));
        bytes.split_off(CONTEXT.len())
    }

    /// Decodes the output of [`Self::seal`], provided that a voter of `state` has signed it.
    /// `verify` returns whether a signature of a message belongs to a key.
    ///
    /// # Errors
    /// The verdict for a delta that must not be used.
    pub fn open(
        bytes: &[u8],
        state: &ClusterState,
        verify: impl FnOnce(PublicKey, &[u8], &Signature) -> bool,
    ) -> Result<Self, DeltaVerdict> {
        if bytes.len() > DELTA_BYTES_MAX {
            return Err(DeltaVerdict::Reject);
        }
        let (signed, signature) = bytes.split_last_chunk().ok_or(DeltaVerdict::Reject)?;
        let (level, body) = signed.split_first().ok_or(DeltaVerdict::Ignore)?;
        let reader = Reader::at_level(body, u32::from(*level)).map_err(|_| DeltaVerdict::Ignore)?;
        let delta: Self = reader.get_last().map_err(|_| DeltaVerdict::Reject)?;
        let key = delta.voter_key(state).ok_or(DeltaVerdict::Ignore)?;
        let indexes = delta.entries.iter().rev().map(|entry| entry.index);
        let is_consecutive = indexes.eq((1..=delta.last).rev().take(delta.entries.len()));
        if is_consecutive && verify(key, &[CONTEXT, signed].concat(), signature) {
            Ok(delta)
        } else {
            Err(DeltaVerdict::Reject)
        }
    }

    /// Returns the signer's key, if it is a voter of `state` and shares that state's history.
    pub fn voter_key(&self, state: &ClusterState) -> Option<PublicKey> {
        let history = (state.cluster_id(), state.incarnation(), state.branch());
        let is_trusted = (self.cluster_id, self.incarnation, self.branch) == history
            && state.voters().voters.contains(&self.signer);
        if !is_trusted {
            return None;
        }
        state.peers().get(&self.signer).map(|peer| peer.public_key)
    }
}
