//! The results of scrubs and the lost blocks of volumes (`docs/internals/formats/meta.md`, "Scrubs and
//! lost blocks"). Every list here is bounded by [`crate::limits`]. The handlers in
//! `tables/integrity.rs` change these records, and the data and control processes read them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use shoal_types::{DiskId, LayerId, VolumeId};
use ts_rs::TS;

use crate::codec::codec_struct;
use crate::limits::DISPUTED_BLOCKS_MAX;

/// The scrub ID of the periodic background scrub of a disk.
pub const BACKGROUND_SCRUB: u64 = 0;
/// The lowest scrub ID of a disk check. The owning peer draws these IDs at random, far above the IDs
/// of volume scrubs, which the cluster assigns.
pub const DISK_CHECK_ID_MIN: u64 = 1 << 48;

/// What one scrub found on one disk. All counts but `metadata` are in 4 KiB blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct ScrubResult {
    /// The blocks that were read and verified.
    pub blocks: u64,
    /// The corrupt blocks.
    pub bad: u64,
    /// The blocks that were rewritten from another replica.
    pub repaired: u64,
    /// The blocks that have no good replica.
    pub lost: u64,
    /// The corrupt blocks that could not be repaired yet. The next scrub retries them.
    pub postponed: u64,
    /// The corrupt metadata pages, which were rewritten.
    pub metadata: u64,
}

/// The result that one disk reported for a scrub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct DiskResult {
    /// The ID of the scrub.
    pub scrub: u64,
    /// The disk that was read.
    pub disk: DiskId,
    /// What the scrub found on the disk.
    pub result: ScrubResult,
    /// Whether a later scrub has read the same blocks, so that `result.postponed` is out of date.
    pub is_superseded: bool,
}

/// A requested scrub of all replicas of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[ts(rename = "ScrubRecord")]
pub struct Scrub {
    /// The ID of the scrub, which is that of its `scrub_asked` event.
    pub id: u64,
    /// The volume to scrub.
    pub volume: VolumeId,
    /// The cluster time of the request.
    pub requested_ms: u64,
    /// The highest disk ID at the time of the request.
    pub newest_disk: DiskId,
    /// Set once every in-sync member of the volume's policy has reported, and never cleared.
    pub is_complete: bool,
    /// The results so far, at most one per disk.
    pub results: Vec<DiskResult>,
}

/// Consecutive 4 KiB blocks of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct BlockRange {
    /// The first block, counted from the start of the volume.
    pub first: u64,
    /// The number of blocks.
    pub count: u64,
}

/// Consecutive 4 KiB blocks of a volume that have no good replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct LostRange {
    /// The first block, counted from the start of the volume.
    pub first: u64,
    /// The number of blocks.
    pub count: u64,
    /// The volume's newest scrub when the loss was last reported, or 0. The completion of a later
    /// scrub clears the range.
    pub scrub: u64,
}

/// Consecutive 4 KiB blocks of a layer whose replicas differ, while nothing shows which one is right.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct DisputedRange {
    /// The layer that holds the blocks.
    pub layer: LayerId,
    /// The first block, counted from the start of the volume.
    pub first: u64,
    /// The number of blocks.
    pub count: u64,
}

/// The lost and the disputed blocks of a volume. A volume without any has no record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[ts(rename = "DamageRecord")]
pub struct Damage {
    /// The damaged volume.
    pub volume: VolumeId,
    /// The lost blocks whose position is known, in ascending order and without overlap.
    pub ranges: Vec<LostRange>,
    /// A lower bound on the number of further lost blocks, which did not fit into a report or into
    /// `ranges`.
    pub unlisted_blocks: u64,
    /// The volume's newest scrub when `unlisted_blocks` was set, or 0. The completion of a later
    /// scrub clears the count.
    pub unlisted_scrub: u64,
    /// The disputed blocks, in ascending order of layer and block.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[ts(as = "Option<Vec<DisputedRange>>", optional)]
    pub disputed: Vec<DisputedRange>,
}

/// The scrub results and lost blocks of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Integrity {
    /// The most recent scrubs of active volumes, oldest first.
    pub scrubs: Vec<Scrub>,
    /// The most recent results of whole-disk scrubs, oldest first.
    pub disk_checks: Vec<DiskResult>,
    /// The volumes that have lost blocks, including retained ones.
    pub damage: BTreeMap<VolumeId, Damage>,
}

impl Scrub {
    /// Returns whether `disk` has reported its result.
    pub fn has_result(&self, disk: DiskId) -> bool {
        self.results.iter().any(|result| result.disk == disk)
    }

    /// Returns whether `disk` has yet to run this scrub. A disk that was down catches up when it
    /// returns, but a disk that was added later ignores a complete scrub.
    pub fn is_pending_on(&self, disk: DiskId) -> bool {
        !self.has_result(disk) && (!self.is_complete || disk <= self.newest_disk)
    }
}

impl BlockRange {
    /// Joins blocks, which must be in ascending order, into as few ranges as possible.
    pub fn coalesce(blocks: impl IntoIterator<Item = u64>) -> Vec<Self> {
        let mut ranges: Vec<Self> = Vec::new();
        for block in blocks {
            match ranges.last_mut().filter(|last| last.end() == block) {
                Some(last) => last.count += 1,
                None => ranges.push(Self { first: block, count: 1 }),
            }
        }
        ranges
    }

    /// Returns the block that follows the range.
    pub fn end(&self) -> u64 {
        self.first.saturating_add(self.count)
    }
}

impl LostRange {
    /// Returns the block that follows the range.
    pub fn end(&self) -> u64 {
        self.first.saturating_add(self.count)
    }
}

impl Damage {
    pub(crate) fn new(volume: VolumeId) -> Self {
        let (ranges, disputed) = (Vec::new(), Vec::new());
        Self { volume, ranges, unlisted_blocks: 0, unlisted_scrub: 0, disputed }
    }

    /// Iterates over the disputed blocks of a layer, in ascending order.
    pub fn disputed_in(&self, layer: LayerId) -> impl Iterator<Item = u64> {
        let ranges = self.disputed.iter().filter(move |range| range.layer == layer);
        ranges.flat_map(|range| range.first..range.first + range.count)
    }

    /// Replaces the disputed blocks of a layer.
    pub(crate) fn set_disputed(&mut self, layer: LayerId, blocks: BTreeSet<u64>) {
        let in_layer = |BlockRange { first, count }| DisputedRange { layer, first, count };
        self.disputed.retain(|range| range.layer != layer);
        self.disputed.extend(BlockRange::coalesce(blocks).into_iter().map(in_layer));
        self.disputed.sort_by_key(|range| range.layer);
    }

    /// Returns the range that contains `block`.
    pub fn find(&self, block: u64) -> Option<&LostRange> {
        let index = self.ranges.partition_point(|range| range.end() <= block);
        self.ranges.get(index).filter(|range| range.first <= block)
    }

    /// Adds the block ranges `lost`, which must be sorted and disjoint, and notes that they were
    /// reported during `scrub`.
    pub(crate) fn insert(&mut self, lost: &[BlockRange], scrub: u64) {
        self.remove(lost);
        let new = lost.iter().map(|&BlockRange { first, count }| LostRange { first, count, scrub });
        self.ranges.extend(new);
        self.ranges.sort_by_key(|range| range.first);
        self.ranges.dedup_by(|next, previous| {
            let is_continuation = previous.end() == next.first && previous.scrub == next.scrub;
            if is_continuation {
                previous.count += next.count;
            }
            is_continuation
        });
    }

    /// Cuts `holes`, which must be sorted and disjoint, out of the ranges.
    pub(crate) fn remove(&mut self, holes: &[BlockRange]) {
        for range in std::mem::take(&mut self.ranges) {
            let mut keep = |first: u64, end: u64| {
                if first < end {
                    self.ranges.push(LostRange { first, count: end - first, ..range });
                }
            };
            let skipped = holes.partition_point(|hole| hole.end() <= range.first);
            let mut first = range.first;
            for hole in holes[skipped..].iter().take_while(|hole| hole.first < range.end()) {
                keep(first, hole.first);
                first = hole.end();
            }
            keep(first, range.end());
        }
    }

    /// Records lost blocks whose position is unknown. Several replicas report the same loss, so
    /// the counts within one scrub are not added up.
    pub(crate) fn add_unlisted(&mut self, blocks: u64, scrub: u64) {
        if blocks == 0 {
            return;
        }
        let earlier = if scrub > self.unlisted_scrub { 0 } else { self.unlisted_blocks };
        self.unlisted_blocks = blocks.max(earlier);
        self.unlisted_scrub = scrub.max(self.unlisted_scrub);
    }

    /// Keeps the first `ranges_max` ranges and counts the blocks of the others as unlisted.
    pub(crate) fn truncate(&mut self, ranges_max: usize) {
        let dropped = self.ranges.split_off(ranges_max.min(self.ranges.len()));
        let scrub = dropped.iter().map(|range| range.scrub).max().unwrap_or(0);
        self.add_unlisted(dropped.iter().map(|range| range.count).sum(), scrub);
    }

    /// Drops the losses that were not reported again since `scrub` was requested.
    pub(crate) fn clear_before(&mut self, scrub: u64) {
        self.ranges.retain(|range| range.scrub >= scrub);
        if self.unlisted_scrub < scrub {
            self.unlisted_blocks = 0;
            self.unlisted_scrub = 0;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty() && self.unlisted_blocks == 0 && self.disputed.is_empty()
    }
}

impl Integrity {
    /// Returns the ID of the volume's newest scrub, or 0 if none is on record.
    pub fn newest_scrub(&self, volume: VolumeId) -> u64 {
        self.scrubs.iter().rfind(|scrub| scrub.volume == volume).map_or(0, |scrub| scrub.id)
    }

    /// Drops the oldest scrubs until both limits hold. The newest scrub always stays.
    pub(crate) fn trim_scrubs(&mut self, scrubs_max: usize, results_max: usize) {
        let mut results: usize = self.scrubs.iter().map(|scrub| scrub.results.len()).sum();
        while self.scrubs.len() > 1 && (self.scrubs.len() > scrubs_max || results > results_max) {
            results -= self.scrubs.remove(0).results.len();
        }
    }

    /// Shrinks the records to at most `records_max` of each kind, for the state backup on a disk. A
    /// damaged volume stays marked as damaged even if none of its ranges fit.
    pub(crate) fn trim_for_backup(&mut self, records_max: usize) {
        self.disk_checks.clear();
        self.trim_scrubs(records_max, records_max);
        self.scrubs.retain(|scrub| scrub.results.len() <= records_max);
        let mut room = records_max;
        for damage in self.damage.values_mut() {
            damage.truncate(room);
            room -= damage.ranges.len();
            // The next scrub finds the others again.
            damage.disputed.truncate(room);
            room -= damage.disputed.len();
        }
        self.damage.retain(|_, damage| !damage.is_empty());
    }

    pub(crate) fn forget_volume(&mut self, volume: VolumeId) {
        self.scrubs.retain(|scrub| scrub.volume != volume);
        self.damage.remove(&volume);
    }

    pub(crate) fn forget_disk(&mut self, disk: DiskId) {
        self.disk_checks.retain(|result| result.disk != disk);
        for scrub in &mut self.scrubs {
            scrub.results.retain(|result| result.disk != disk);
        }
    }

    /// Returns whether every record belongs to a volume that `has_data`, and all ranges are sorted.
    pub(crate) fn is_valid(&self, has_data: impl Fn(VolumeId) -> bool) -> bool {
        let is_sound = |(volume, damage): (&VolumeId, &Damage)| {
            *volume == damage.volume
                && has_data(*volume)
                && damage.ranges.iter().all(|range| range.first.checked_add(range.count).is_some())
                && damage.ranges.is_sorted_by(|one, next| one.end() <= next.first)
                && damage.disputed.iter().all(|range| {
                    range.count <= DISPUTED_BLOCKS_MAX
                        && range.first.checked_add(range.count).is_some()
                })
        };
        self.scrubs.iter().all(|scrub| has_data(scrub.volume)) && self.damage.iter().all(is_sound)
    }
}

codec_struct!(ScrubResult { blocks, bad, repaired, lost, postponed, metadata });
codec_struct!(DiskResult { scrub, disk, result, is_superseded });
codec_struct!(Scrub { id, volume, requested_ms, newest_disk, is_complete, results });
codec_struct!(BlockRange { first, count });
codec_struct!(LostRange { first, count, scrub });
codec_struct!(DisputedRange { layer, first, count });
codec_struct!(Damage { volume, ranges, unlisted_blocks, unlisted_scrub, disputed since 6 });
codec_struct!(Integrity { scrubs, disk_checks, damage });
