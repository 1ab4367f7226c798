//! The contents of `cluster.json`, which records the cluster that this peer belongs to
//! (docs/internals/formats/peer.md). The supervisor reads and writes the file. The metadata thread
//! opens its service from it.

use serde::{Deserialize, Serialize};
use shoal_meta::hex::{ClusterId, PublicKey};
use shoal_types::PeerId;

/// This peer's membership of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterFile {
    /// The format version; see [`Self::VERSION`].
    pub version: u32,
    /// The cluster's random ID.
    pub cluster_id: ClusterId,
    /// This peer's ID in the cluster.
    pub peer_id: u64,
    /// The key that verifies `membership`.
    pub authority_key: PublicKey,
    /// This peer's signed membership record, in hexadecimal.
    pub membership: String,
    /// The voters to contact after a start, until the cluster state is known.
    pub contacts: Vec<Contact>,
    /// Whether the cluster has removed this peer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
}

/// How to reach and authenticate a voter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Contact {
    /// The voter's ID in the cluster.
    pub peer_id: u64,
    /// The voter's identity key.
    pub public_key: PublicKey,
    /// The voter's data addresses, as `host:port`.
    pub addresses: Vec<String>,
}

impl ClusterFile {
    /// The format version that this build writes.
    pub const VERSION: u32 = 1;

    /// Returns this peer's ID.
    pub fn peer(&self) -> PeerId {
        PeerId(self.peer_id)
    }
}
