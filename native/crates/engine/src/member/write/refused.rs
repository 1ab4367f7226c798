//! Remembers the data writes that the store refused for lack of space
//! (`docs/internals/protocol.md`, "No space").
//!
//! A refused version must never be accepted later under the same stamp. The head may already have
//! failed the request, and a duplicated or delayed message would then store the data on this
//! replica alone. A newer stamp is a new decision, and an older one fails the epoch check.
//!
//! The record is kept only in memory. A request reaches only the process to which its connection
//! was made, so a refused request cannot reach the next process.

use std::collections::BTreeSet;

use shoal_types::{PgEpoch, Version};

/// The maximum number of versions that are remembered individually.
const VERSIONS_MAX: usize = 64;

/// The refused versions of one volume in one PG, under the newest stamp.
#[derive(Clone, Debug, Default)]
pub(super) struct RefusedVersions {
    stamp: PgEpoch,
    versions: BTreeSet<Version>,
    /// All versions up to this one are refused. They are either at or below the watermark and thus
    /// resolved, or were dropped from `versions` to bound its size. If a head has sent such a
    /// version to other members too, it undoes the write.
    floor: Version,
}

impl RefusedVersions {
    /// Records a refusal. `watermark` is the newest one in any write received. The store may not
    /// have it, because that write may have been refused too.
    pub(super) fn add(&mut self, version: Version, stamp: PgEpoch, watermark: Version) {
        if stamp < self.stamp {
            return;
        }
        if stamp > self.stamp {
            *self = Self { stamp, ..Self::default() };
        }
        self.floor = self.floor.max(watermark);
        self.versions.insert(version);
        self.versions.retain(|version| *version > self.floor);
        if self.versions.len() > VERSIONS_MAX {
            self.floor = self.versions.pop_first().expect("the set is not empty").max(self.floor);
        }
    }

    pub(super) fn contains(&self, version: Version, stamp: PgEpoch) -> bool {
        stamp == self.stamp && (version <= self.floor || self.versions.contains(&version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAMP: PgEpoch = PgEpoch(5);

    fn version(seq: u64) -> Version {
        Version::new(3, seq)
    }

    #[test]
    fn a_refused_version_stays_refused() {
        let mut refused = RefusedVersions::default();
        assert!(!refused.contains(version(1), STAMP));
        refused.add(version(7), STAMP, Version::ZERO);
        refused.add(version(9), STAMP, Version::ZERO);
        assert!(refused.contains(version(7), STAMP) && refused.contains(version(9), STAMP));
        assert!(!refused.contains(version(8), STAMP), "another write");
        assert!(!refused.contains(version(7), PgEpoch(6)), "a newer stamp is a new decision");
        refused.add(version(12), STAMP, version(8));
        assert_eq!(refused.versions.len(), 2, "settled versions are not stored");
        assert!(refused.contains(version(7), STAMP) && !refused.contains(version(10), STAMP));
        refused.add(version(5), PgEpoch(4), Version::ZERO);
        assert!(!refused.contains(version(5), PgEpoch(4)), "the epoch check refuses it");
        refused.add(version(13), PgEpoch(6), Version::ZERO);
        assert!(!refused.contains(version(4), PgEpoch(6)), "nothing of an older stamp remains");
    }

    #[test]
    fn memory_is_bounded_and_forgets_no_refusal() {
        let mut refused = RefusedVersions::default();
        for seq in 1..10_000 {
            refused.add(version(2 * seq), STAMP, Version::ZERO);
            assert!(refused.versions.len() <= VERSIONS_MAX);
        }
        assert!((1..10_000).all(|seq| refused.contains(version(2 * seq), STAMP)));
        assert!(!refused.contains(version(2 * 9_999 - 1), STAMP), "newer versions are unaffected");
    }
}
