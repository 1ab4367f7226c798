//! Decides which blocks of a head may be in the cache of its peer, and removes those that become stale.
//! Rule numbers refer to `docs/internals/read-cache.md`.

use std::collections::VecDeque;
use std::ops::Range;

use shoal_types::fast_hash::FastSet;
use shoal_types::{ChainEpoch, HeadEpoch, PgView, mutant};

use super::{Context, PgRef};
use crate::cache::{CacheCommand, Source};
use crate::head::api::HeadCommand;
use crate::head::chain::Chain;

/// The size of a region, in blocks. The head remembers in which regions it has offered blocks to
/// the read cache, so that it invalidates only those.
const REGION_BLOCKS: u64 = 256;
/// The length, in blocks (4 MiB), from which a series of adjacent reads counts as a sequential
/// scan.
const SCAN_BLOCKS: u64 = 1024;
/// The number of series of adjacent reads that the head tracks at once, to detect sequential scans.
const RUNS_MAX: usize = 8;

/// How a volume's head uses the read cache of its peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct CacheUse {
    is_available: bool,
    is_on: bool,
    /// A counter that rises whenever the head drops its cache entries. If it changes while a read
    /// is in flight, the result of that read is not cached.
    generation: u32,
    /// The regions in which the volume's own layers may have entries. A discard of the whole volume
    /// thus costs no more than the reads before it.
    regions: FastSet<u64>,
    pub(crate) scans: Scans,
    last_lookup_id: u64,
    /// Whether heads on other threads have served the volume under this epoch. Those may have learnt of a
    /// new cache device earlier or later than this one (`docs/internals/lanes.md`, rule L9).
    has_been_divided: bool,
    /// Whether the cache device has changed since the last division.
    has_new_device: bool,
}

/// Detects sequential scans among a client's reads (rule C8).
#[derive(Clone, Debug, Default)]
pub(crate) struct Scans {
    /// The latest runs of adjacent reads, newest first.
    runs: VecDeque<Range<u64>>,
}

impl Scans {
    /// Notes a client's read. Returns whether it continues a scan.
    pub(crate) fn note(&mut self, blocks: Range<u64>) -> bool {
        // Unaligned reads share a block.
        let continues = |run: &Range<u64>| (blocks.start..=blocks.start + 1).contains(&run.end);
        let continued = self.runs.iter().position(continues).and_then(|at| self.runs.remove(at));
        let start = continued.map_or(blocks.start, |run| run.start);
        self.push(start..blocks.end);
        blocks.start.saturating_sub(start) >= SCAN_BLOCKS
    }

    /// Makes a read at `block` continue a scan. A lane does not see the reads of the others.
    pub(crate) fn assume_before(&mut self, block: u64) {
        self.push(block.saturating_sub(SCAN_BLOCKS)..block);
    }

    fn push(&mut self, run: Range<u64>) {
        self.runs.truncate(RUNS_MAX - 1);
        self.runs.push_front(run);
    }
}

impl CacheUse {
    pub(crate) fn is_on(&self) -> bool {
        self.is_on
    }

    pub(crate) fn generation(&self) -> u32 {
        self.generation
    }

    pub(crate) fn next_lookup_id(&mut self) -> u64 {
        self.last_lookup_id += 1;
        self.last_lookup_id
    }

    pub(crate) fn begin_division(&mut self) {
        self.has_been_divided = true;
        self.has_new_device = false;
    }

    /// Notes that blocks of the volume's own layers are offered to the cache.
    pub(crate) fn note_offered(&mut self, blocks: Range<u64>) {
        self.regions.extend(regions_of(&blocks));
    }
}

impl Context {
    /// Returns the key under which the read cache keeps the blocks of the volume (level 0) or of
    /// one of its ancestors (rule C1). Returns `None` if those blocks are not cached.
    pub(crate) fn cache_source(&self, level: u8) -> Option<Source> {
        let Some(index) = usize::from(level).checked_sub(1) else { return Some(self.own_source()) };
        let ancestor = self.layers.chain().ancestors.get(index)?;
        let epoch = ancestor.epoch;
        mutant!(CacheOutlivesMerge => let epoch = ChainEpoch::ZERO);
        let ancestors = self.layers.last_level() - level;
        let layer = ancestor.layers.highest()?;
        // A snapshot that has lost blocks has changed, although its source has not.
        ancestor.lost.is_empty().then_some(Source::Snapshot { layer, epoch, ancestors })
    }

    fn own_source(&self) -> Source {
        let epoch = self.grant.head_epoch;
        mutant!(CacheOutlivesHead => let epoch = HeadEpoch::ZERO);
        Source::Head { volume: self.grant.volume, epoch }
    }

    /// Removes the entries of blocks that the caller has locked, and is about to change (rule C3).
    pub(crate) fn invalidate_cached(&mut self, blocks: Range<u64>) {
        if regions_of(&blocks).any(|region| self.cache.regions.contains(&region)) {
            let command = CacheCommand::Invalidate { source: self.own_source(), blocks };
            self.env.emit(HeadCommand::Cache(command));
        }
    }

    pub(crate) fn set_cache_available(&mut self, is_available: bool) {
        self.cache.is_available = is_available;
        self.switch_cache();
        if self.cache.has_been_divided {
            self.cache.has_new_device = true;
            self.forget_cached(0);
        }
    }

    /// Takes over the cache entries of a lane that is being joined.
    pub(crate) fn absorb_cache(&mut self, lane: &CacheUse) {
        if lane.has_new_device {
            self.forget_cached(0);
        }
        self.cache.regions.extend(&lane.regions);
    }

    /// Drops the cache entries that a change of the volume's chain has made stale. Lost PGs and a
    /// new lineage change the contents of blocks without a write (rule C5).
    pub(crate) fn follow_cached_chain(&mut self, old: &Chain) {
        let lineage = |chain: &Chain| chain.placement.map(|(placement, _)| placement.lineage);
        let chain = self.layers.chain();
        if self.cache.is_on && (old.lost != chain.lost || lineage(old) != lineage(chain)) {
            self.forget_cached(0);
        }
        self.switch_cache();
    }

    /// Drops the volume's cache entries if the new view of a PG shows that the operator has
    /// promoted a stale replica. The members then no longer have what is cached (rule C5).
    pub(crate) fn follow_cached_view(&mut self, pg_ref: PgRef, new: &PgView) {
        let pg = &self.pgs[pg_ref];
        if !self.cache.is_on || pg.view().is_none() {
            return;
        }
        let has_stranger = new.in_sync.iter().any(|disk| !pg.targets().contains(disk));
        let has_survivor = new.in_sync.iter().any(|disk| pg.in_sync().contains(disk));
        if has_stranger || !has_survivor {
            self.forget_cached(pg.level);
        }
    }

    /// Starts or stops using the cache. A change of policy or key bypasses it, because the volume's old
    /// layer is then an ancestor that may be written.
    fn switch_cache(&mut self) {
        let chain = self.layers.chain();
        let is_converting = chain.ancestors.iter().any(|one| one.volume == self.grant.volume);
        let is_on = self.cache.is_available && chain.is_cached && !is_converting;
        if std::mem::replace(&mut self.cache.is_on, is_on) && !is_on {
            self.forget_cached(0);
        }
    }

    fn forget_cached(&mut self, level: u8) {
        self.cache.generation = self.cache.generation.wrapping_add(1);
        if level == 0 {
            self.cache.regions = FastSet::default();
        }
        if let Some(source) = self.cache_source(level) {
            self.env.emit(HeadCommand::Cache(CacheCommand::Forget(source)));
        }
    }
}

fn regions_of(blocks: &Range<u64>) -> Range<u64> {
    blocks.start / REGION_BLOCKS..blocks.end.div_ceil(REGION_BLOCKS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scan_is_recognized_among_random_reads() {
        let mut scans = Scans::default();
        for step in 0..64 {
            assert_eq!(scans.note(step * 32..step * 32 + 32), step >= 32, "step {step}");
            let random = 1_000_000 + step * 7_919;
            assert!(!scans.note(random..random + 1));
        }
        assert!(!scans.note(1_500..1_501), "a block of the scan is read again");
    }
}
