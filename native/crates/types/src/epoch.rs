//! Epochs, sequence numbers and block versions.
//!
//! All of them increase monotonically. A member rejects a request that carries an older epoch than
//! the newest one it has seen (docs/internals/protocol.md, rule 4).

use std::fmt;

macro_rules! counter {
    ($(#[$doc:meta])* $name:ident, $raw:ty, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize, ts_rs::TS))]
        #[cfg_attr(feature = "serde", serde(transparent))]
        pub struct $name(pub $raw);

        impl $name {
            /// The initial value, lower than any that is assigned.
            pub const ZERO: Self = Self(0);

            /// Returns the successor.
            ///
            /// # Panics
            /// On overflow, because a value must never be reused.
            pub fn next(self) -> Self {
                Self(self.0.checked_add(1).expect("epoch exhausted"))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

counter!(
    /// Epoch of the topology map.
    MapEpoch, u64, "me"
);
counter!(
    /// Epoch of a volume's head (`he`). It increases at every takeover, even by the same process
    /// (docs/internals/protocol.md, rule 11).
    HeadEpoch, u32, "he"
);
counter!(
    /// Epoch of a PG (`pe`). It increases whenever the in-sync set or the joiner changes
    /// (docs/internals/protocol.md, rule 1).
    PgEpoch, u32, "pe"
);
counter!(
    /// Epoch of a volume's layers (`ce`). It increases whenever a snapshot is removed or a layer is
    /// dropped (docs/internals/snapshots.md, rule S8).
    ChainEpoch, u32, "ce"
);
counter!(
    /// Sequence number of a write within one head epoch, counted across all PGs of the volume.
    Seq, u64, "s"
);

impl Seq {
    /// The largest sequence number; the on-disk field has 48 bits.
    pub const MAX: Self = Self((1 << 48) - 1);
}

/// Version of a block. Versions are ordered by head epoch, then by sequence number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Version {
    /// Epoch of the head that issued the write.
    pub head_epoch: HeadEpoch,
    /// Sequence number of the write within that epoch.
    pub seq: Seq,
}

impl Version {
    /// Lower than the version of any write.
    pub const ZERO: Self = Self::new(0, 0);

    /// Creates a version from raw numbers.
    pub const fn new(head_epoch: u32, seq: u64) -> Self {
        Self { head_epoch: HeadEpoch(head_epoch), seq: Seq(seq) }
    }
}

impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.head_epoch.0, self.seq.0)
    }
}
