//! Epochs, sequence numbers and block versions.
//!
//! All of them increase monotonically. A member rejects a request that carries an older epoch than
//! the newest one it has seen (docs/internals/protocol.md, rule 4).

use std::cmp::Ordering;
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
    MapEpoch,
    u64,
    "me"
);
counter!(
    /// Epoch of a volume's head (`he`). It increases at every takeover, even by the same process
    /// (docs/internals/protocol.md, rule 11).
    HeadEpoch,
    u32,
    "he"
);
counter!(
    /// Epoch of a volume's layers (`ce`). It increases whenever a snapshot is removed or a layer is
    /// dropped (docs/internals/snapshots.md, rule S8).
    ChainEpoch,
    u32,
    "ce"
);
counter!(
    /// Sequence number of a write within one head epoch, counted across all PGs of the volume.
    Seq,
    u64,
    "s"
);

/// Epoch of a PG (`pe`). It increases whenever the in-sync set or the joiner changes
/// (docs/internals/protocol.md, rule 1).
///
/// The low 28 bits count those changes, and order the epochs. The high 4 bits count the PG's splits,
/// so that every message and every store shows under which mapping it names the PG (rule 43).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize, ts_rs::TS))]
#[cfg_attr(feature = "serde", serde(transparent))]
pub struct PgEpoch(pub u32);

impl PgEpoch {
    /// The initial value, lower than any that is assigned.
    pub const ZERO: Self = Self(0);
    /// The most splits that an epoch can count.
    pub const SPLITS_MAX: u8 = 15;
    const CHANGE_BITS: u32 = 28;

    /// Returns the number of the PG's changes, including those that recoveries have skipped.
    pub fn changes(self) -> u32 {
        self.0 % (1 << Self::CHANGE_BITS)
    }

    /// Returns how often the PG and its ancestors have split.
    pub fn splits(self) -> u8 {
        (self.0 >> Self::CHANGE_BITS) as u8
    }

    /// Returns the successor. It saturates, because a request may name any epoch.
    pub fn next(self) -> Self {
        self.checked_add(1).unwrap_or(self)
    }

    /// Returns the epoch that follows after `changes` more, or `None` if they cannot be counted.
    pub fn checked_add(self, changes: u32) -> Option<Self> {
        let sum = self.changes().checked_add(changes)?;
        (sum < 1 << Self::CHANGE_BITS).then(|| Self(self.0 + changes))
    }

    /// Returns the same epoch of a PG that has split this often.
    ///
    /// # Panics
    /// If `splits` exceeds [`Self::SPLITS_MAX`].
    pub fn with_splits(self, splits: u8) -> Self {
        assert!(splits <= Self::SPLITS_MAX, "a PG splits at most 15 times");
        Self(u32::from(splits) << Self::CHANGE_BITS | self.changes())
    }

    /// Returns the epoch of both halves of a PG that splits in this one.
    pub fn split(self) -> Self {
        self.with_splits(self.splits() + 1)
    }
}

impl Ord for PgEpoch {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.changes(), self.splits()).cmp(&(other.changes(), other.splits()))
    }
}

impl PartialOrd for PgEpoch {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Debug for PgEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.splits() {
            0 => write!(f, "pe{}", self.0),
            splits => write!(f, "pe{}/{splits}", self.changes()),
        }
    }
}

impl Seq {
    /// The largest sequence number; the on-disk field has 48 bits.
    pub const MAX: Self = Self((1 << 48) - 1);
}

/// Version of a block. Versions are ordered by head epoch, then by sequence number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Version {
    /// Epoch of the head that issued the write.
    pub head_epoch: HeadEpoch,
    /// The sequence number of the write within its head epoch.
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
