//! The names under which clients may still be trying to reconnect to a volume that was taken from
//! them by force (docs/internals/clients.md). No other volume is served under such a name until the
//! operator releases it.

use serde::{Deserialize, Serialize};
use ts_rs::TS;

use crate::codec::{codec_enum, codec_struct};

/// A name that is reserved for its former owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct HeldName {
    /// The name and its owner.
    pub claim: NameClaim,
    /// When the hold began, in ms of cluster time.
    pub since_ms: u64,
    /// When the hold ends, in ms of expiry time. A hold of level 5 never does, and has the highest
    /// integer that JavaScript can represent.
    pub until_ms: u64,
}

impl HeldName {
    /// The cluster level from which holds neither end by themselves nor displace one another.
    pub(crate) const LASTING_LEVEL: u32 = 5;
    /// The end of such a hold.
    pub(crate) const NEVER_MS: u64 = (1 << 53) - 1;
}

/// The use of a name for one volume or snapshot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, TS)]
pub struct NameClaim {
    /// What clients select by the name.
    pub kind: NameKind,
    /// The name, as clients send it.
    pub name: String,
    /// The ID of the volume or, for the NBD name `VOLUME@SNAPSHOT`, of the snapshot.
    pub owner: u64,
}

/// A kind of name that clients use when they reconnect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum NameKind {
    /// The plain name of an NBD export, which is that of its volume or snapshot.
    Nbd,
    /// The name of an iSCSI target.
    Iscsi,
    /// The IP address of a share.
    Share,
}

impl NameClaim {
    /// Returns whether both want the same name for different owners.
    pub fn conflicts_with(&self, other: &Self) -> bool {
        self.kind == other.kind && self.name == other.name && self.owner != other.owner
    }
}

codec_struct!(HeldName { claim, since_ms, until_ms });
codec_struct!(NameClaim { kind, name, owner });
codec_enum!(NameKind: u8 { 1 => Nbd, 2 => Iscsi, 3 => Share });
