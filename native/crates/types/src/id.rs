//! Typed identifiers of cluster objects.
//!
//! The cluster state allocates them from counters and never reuses one.

use std::fmt;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident, $raw:ty, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize, ts_rs::TS))]
        #[cfg_attr(feature = "serde", serde(transparent))]
        pub struct $name(pub $raw);

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(self, f)
            }
        }
    };
}

id!(
    /// Identifies a peer: one running daemon.
    PeerId,
    u64,
    "p"
);
id!(
    /// Identifies a disk and the store on it. The members of a PG are disks.
    DiskId,
    u64,
    "d"
);
id!(
    /// Identifies a volume.
    VolumeId,
    u64,
    "v"
);
id!(
    /// Identifies a lineage: the layers of one volume. Placement hashes this ID, so a clone, which
    /// starts a new lineage, is placed independently of its parent.
    LineageId,
    u64,
    "n"
);
id!(
    /// Identifies a layer: the blocks written between two snapshots. The index, block checksums and
    /// the wire protocol address blocks by layer rather than by volume.
    LayerId,
    u64,
    "l"
);
id!(
    /// Identifies a snapshot.
    SnapshotId,
    u64,
    "t"
);
id!(
    /// Identifies a policy, which defines the redundancy and placement of volumes.
    PolicyId,
    u32,
    "y"
);

/// Identifies a placement group (PG): the extents of one policy that share an ordered member list.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize, ts_rs::TS))]
pub struct PgId {
    /// The policy that the PG belongs to.
    pub policy: PolicyId,
    /// Position in the policy's PG table.
    pub index: u32,
}

impl PgId {
    /// Creates an ID from raw numbers.
    pub const fn new(policy: u32, index: u32) -> Self {
        Self { policy: PolicyId(policy), index }
    }
}

impl fmt::Debug for PgId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "pg{}.{}", self.policy.0, self.index)
    }
}

impl fmt::Display for PgId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
