//! Tests an index of many pages with a cache of at most a few: against a map while checkpoints split
//! and join pages, which pages a request reads, and what an unreadable page costs.

use std::collections::BTreeMap;

use shoal_types::message::Body;
use shoal_types::rng::SeededRng;
use shoal_types::{
    BlockState, CopyItem, LayerId, LayerSet, PgEpoch, PgId, Raise, StoreError, StoreOp, StoreReply,
    Version, VolumeId,
};

use crate::index::page::CAPACITY;
use crate::mutants::{Mutant, enable};
use crate::tests::harness::disk::{Disk, Image};
use crate::tests::harness::effort;
use crate::tests::harness::model::Model;
use crate::tests::harness::rig::{Rig, formatted, recover};
use crate::tests::harness::workload::data;

const PG: PgId = PgId::new(1, 0);
const OTHER_PG: PgId = PgId::new(1, 1);
/// Layer `n` belongs to volume `1 + n % 2`.
const LAYERS: u64 = 4;
const LAYER: LayerId = LayerId(2);
const VOLUME: VolumeId = VolumeId(1);

struct Paged {
    rig: Rig,
    rng: SeededRng,
    seq: u64,
}

fn volume_of(layer: LayerId) -> VolumeId {
    VolumeId(1 + layer.0 % 2)
}

impl Paged {
    fn new(seed: u64) -> Self {
        let mut rng = SeededRng::new(seed);
        let rig = Self::open(Disk::new(formatted(32 << 20)), &mut rng);
        let mut paged = Self { rig, rng, seq: 0 };
        for layer in (1..=LAYERS).map(LayerId) {
            paged.rig.submit(StoreOp::OpenLayer { volume: volume_of(layer), layer });
        }
        paged
    }

    fn open(disk: Disk, rng: &mut SeededRng) -> Rig {
        let (disk, store) = recover(disk, rng, |_, _| {});
        Rig::new(disk, store.expect("an intact disk").0, Model::default())
    }

    /// Returns a store in whose first PG `LAYER` has one tombstone in each of 1,000 chunks, in pages
    /// that are not cached.
    fn filled(seed: u64) -> Self {
        let mut paged = Self::new(seed);
        for first in (0..1000).step_by(100) {
            paged.copy(PG, LAYER, (first..first + 100).map(|chunk| (chunk * 32, BlockState::Zero)));
        }
        paged.copy(OTHER_PG, LAYER, [(1 << 20, BlockState::Zero)].into_iter());
        paged.flush();
        paged.cut_power();
        assert!(paged.rig.index_cells().len() > 10);
        paged
    }

    fn copy(&mut self, pg: PgId, layer: LayerId, blocks: impl Iterator<Item = (u64, BlockState)>) {
        self.seq += 1;
        let version = Version::new(1, self.seq);
        let stamp = PgEpoch(1);
        let items =
            blocks.map(|(block, state)| CopyItem { block, version, stamp, state }).collect();
        self.rig.submit(StoreOp::Copy { volume: volume_of(layer), pg, layer, items });
    }

    fn write(&mut self, block: u64, seq: u64, body: Body) -> Result<(), StoreError> {
        let volume = VOLUME;
        let pg = PG;
        let layer = LAYER;
        let origin = Default::default();
        let version = Version::new(1, seq);
        let stamp = PgEpoch(1);
        let watermark = None;
        self.rig.submit(StoreOp::Write {
            volume,
            pg,
            layer,
            block,
            version,
            stamp,
            watermark,
            body,
            origin,
        });
        self.finish_ops();
        self.rig.ops.pop().and_then(|(_, result)| result).expect("the op has completed")
    }

    fn finish_ops(&mut self) {
        while self.rig.outstanding() > 0 {
            assert!(self.rig.step(&mut self.rng), "an op is stuck");
        }
    }

    fn flush(&mut self) {
        self.rig.settle(&mut self.rng);
        self.rig.store.fold();
        self.rig.settle(&mut self.rng);
        self.rig.store.checkpoint();
        self.rig.settle(&mut self.rng);
    }

    fn cut_power(&mut self) {
        let image = self.rig.disk.power_cut(&mut self.rng);
        self.rig = Self::open(Disk::new(image), &mut self.rng);
    }

    fn read(&mut self, pg: PgId, block: u64) -> Result<BlockState, StoreError> {
        let op = StoreOp::Read { pg, layer: LAYER, block, blocks: 1 };
        match self.rig.read(op, &mut self.rng)? {
            StoreReply::Blocks(mut blocks) => Ok(blocks.remove(0)),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the mask of each chunk in the `Changed` list of a PG.
    fn list(&mut self, pg: PgId) -> Result<BTreeMap<(LayerId, u64), u32>, StoreError> {
        let mut listed = BTreeMap::new();
        loop {
            let after = listed.keys().next_back().copied();
            let op = StoreOp::Changed { pg, since: PgEpoch::ZERO, after, limit: 300 };
            let reply = self.rig.read(op, &mut self.rng)?;
            let StoreReply::Changed { entries, more } = reply else { panic!("{reply:?}") };
            assert!(entries.is_sorted_by_key(|entry| (entry.layer, entry.block)));
            listed.extend(entries.iter().map(|entry| ((entry.layer, entry.block), entry.mask)));
            if !more {
                return Ok(listed);
            }
        }
    }

    fn page_reads(&self) -> u64 {
        self.rig.store.stats().index_reads
    }
}

/// The mask of the present blocks of each chunk, by layer and first block.
type Masks = BTreeMap<(LayerId, u64), u32>;

/// Adds or removes blocks in a range of chunks. Each copy has its own version, so entries vary in size.
fn change(paged: &mut Paged, masks: &mut Masks, removals: u64) {
    let rng = &mut paged.rng;
    let layer = LayerId(1 + rng.below(LAYERS));
    let first = rng.below(400);
    let stride = 1 + rng.below(3);
    let is_removal = rng.below(10) < removals;
    let mut blocks = Vec::new();
    for chunk in (0..1 + rng.below(60)).map(|i| (first + i * stride) * 32) {
        let mask = masks.remove(&(layer, chunk)).unwrap_or(0);
        let changed = if is_removal { mask } else { 1 << rng.below(4) };
        let state = if is_removal { BlockState::Absent } else { BlockState::Zero };
        blocks.extend(
            crate::index::entry::bits(changed).map(|bit| (chunk + bit as u64, state.clone())),
        );
        masks.extend((!is_removal).then_some(((layer, chunk), mask | changed)));
    }
    paged.copy(PG, layer, blocks.into_iter());
}

/// Grows and shrinks the index twice, with folds during checkpoints and power cuts during both.
fn follow_a_map(seed: u64) {
    let mut paged = Paged::new(seed);
    let mut masks = Masks::new();
    for removals in [1, 9, 2, 10] {
        for _ in 0..150 {
            change(&mut paged, &mut masks, removals);
            paged.finish_ops();
            match paged.rng.below(40) {
                0..10 => paged.rig.store.fold(),
                10..14 => paged.rig.store.checkpoint(),
                14 => paged.cut_power(),
                _ => {}
            }
            (0..paged.rng.below(20)).for_each(|_| _ = paged.rig.step(&mut paged.rng));
        }
        paged.rig.settle(&mut paged.rng);
        paged.rig.store.fold();
        paged.rig.settle(&mut paged.rng);
        assert_eq!(paged.list(PG).as_ref(), Ok(&masks), "seed {seed}");
        for block in (0..500).map(|chunk| chunk * 32) {
            let is_present = masks.get(&(LAYER, block)).is_some_and(|mask| mask & 1 == 1);
            assert_eq!(
                paged.read(PG, block).map(|state| state == BlockState::Zero),
                Ok(is_present)
            );
        }
        paged.flush();
        paged.rig.owners().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        let index = &paged.rig.store.cx.state.index;
        assert_eq!(index.overlay_bytes(), 0);
        assert!(
            index.page_count() <= 1 + index.entry_bytes() * 4 / CAPACITY as u64,
            "sparse pages are joined"
        );
    }
}

#[test]
fn the_index_agrees_with_a_map() {
    (0..2 * effort()).for_each(follow_a_map);
}

/// Asserts that `test` fails with the mutant.
fn assert_caught(mutant: Mutant, test: fn()) {
    enable(Some(mutant));
    let outcome = std::panic::catch_unwind(test);
    enable(None);
    assert!(outcome.is_err(), "{mutant:?} was not caught");
}

#[test]
fn the_map_catches_mutants() {
    for mutant in
        [Mutant::OverlaySkipped, Mutant::UnmergedChangeDropped, Mutant::RootNamesLaterPosition]
    {
        assert_caught(mutant, || (0..10).for_each(follow_a_map));
    }
}

#[test]
fn folds_continue_during_a_checkpoint() {
    let mut paged = Paged::filled(1);
    assert_eq!(paged.write(0, 100, data(LAYER, 0, &[1])), Ok(()));
    paged.rig.store.fold();
    paged.rig.settle(&mut paged.rng);
    let store = &mut paged.rig.store;
    paged.rig.disk.stalled_cell = Some(
        store.cx.layout.root_copy(store.background.checkpoints.root().generation + 1, 0).first,
    );
    store.checkpoint();
    // These fill the data log twice.
    for seq in 101..600 {
        assert_eq!(paged.write(seq % 50, seq, data(LAYER, seq % 50, &[seq])), Ok(()));
    }
    let stats = paged.rig.store.stats();
    assert!(stats.checkpoints == 0 && stats.folds > 2, "{stats:?}");
}

#[test]
fn a_start_and_a_new_write_read_no_page() {
    let mut paged = Paged::filled(2);
    assert_eq!(paged.write(5000, 100, data(LAYER, 5000, &[1])), Ok(()));
    assert_eq!(paged.page_reads(), 0);
}

#[test]
fn a_late_write_loses_against_a_page_that_is_not_cached() {
    let test = || {
        let mut paged = Paged::filled(3);
        assert_eq!(paged.write(500 * 32, 1, data(LAYER, 500 * 32, &[1])), Ok(()));
        assert_eq!(paged.read(PG, 500 * 32), Ok(BlockState::Zero));
    };
    test();
    assert_caught(Mutant::LateWriteSkipsPage, test);
}

#[test]
fn a_read_that_waits_for_its_page_does_not_see_a_later_drop() {
    let mut paged = Paged::filled(4);
    let token = paged.rig.submit_read(StoreOp::Read { pg: PG, layer: LAYER, block: 64, blocks: 1 });
    paged.rig.submit(StoreOp::DropPg { pg: PG });
    paged.rig.settle(&mut paged.rng);
    assert_eq!(paged.rig.replies[&token], Ok(StoreReply::Blocks(vec![BlockState::Zero])));
}

#[test]
fn an_empty_volume_is_listed_and_deleted_without_reading_a_page() {
    let mut paged = Paged::filled(5);
    let volume = VolumeId(9);
    let layer = LayerId(9);
    paged.rig.submit(StoreOp::OpenLayer { volume, layer });
    let pg = PG;
    let after = None;
    let limit = 10;
    let above = vec![(volume, Version::ZERO)];
    for op in [
        StoreOp::Unsettled { volume, pg, after, limit },
        StoreOp::Recent { pg, until: PgEpoch(9), above, after, limit },
        StoreOp::Changed { pg, since: PgEpoch(2), after, limit },
    ] {
        paged.rig.read(op, &mut paged.rng).expect("listed");
    }
    paged.rig.submit(StoreOp::DeleteLayer { layer });
    paged.rig.settle(&mut paged.rng);
    assert_eq!(paged.page_reads(), 0);
}

#[test]
fn a_takeover_reads_only_the_pages_above_the_watermark() {
    let mut paged = Paged::filled(6);
    let watermarks = vec![(VOLUME, PG, Version::new(1, 9))];
    paged.rig.submit(StoreOp::Raise(Raise { watermarks, ..Raise::default() }));
    let op = StoreOp::Unsettled { volume: VOLUME, pg: PG, after: None, limit: 1000 };
    let reply = paged.rig.read(op, &mut paged.rng);
    assert!(
        matches!(reply, Ok(StoreReply::Unsettled { entries, more: false }) if entries.len() == 100)
    );
    assert!(paged.page_reads() <= 3, "{} pages", paged.page_reads());
}

#[test]
fn scattered_writes_fill_the_disk_whatever_the_memory() {
    let mut paged = Paged::new(7);
    let mut seq = 1;
    while paged.write(seq * 32_003 % (1 << 30), seq, data(LAYER, seq * 32_003 % (1 << 30), &[seq]))
        == Ok(())
    {
        seq += 1;
    }
    let capacity = paged.rig.store.capacity_blocks();
    assert!(seq * 100 > capacity * 92, "{seq} of {capacity} blocks");
}

/// Returns the chunks of `LAYER` that cannot be read. All others must be intact.
fn unreadable_chunks(paged: &mut Paged) -> Vec<u64> {
    let is_unreadable = |chunk: &u64| match paged.read(PG, chunk * 32) {
        Err(StoreError::BadBlock { .. }) => true,
        other => {
            assert_eq!(other, Ok(BlockState::Zero), "chunk {chunk}");
            false
        }
    };
    (0..1000).filter(is_unreadable).collect()
}

fn lose_a_page() {
    let mut paged = Paged::filled(8);
    paged.rig.disk.rot(paged.rig.index_cells()[3] * 4096 + 77, 1);
    let lost = unreadable_chunks(&mut paged);
    assert!((1..=105).contains(&lost.len()), "{} chunks are lost", lost.len());
    assert_eq!(paged.rig.store.damaged_pgs(), [PG]);
    let block = lost[0] * 32;
    assert_eq!(paged.write(block + 1, 100, data(LAYER, block + 1, &[1])), Ok(()));
    paged.flush();
    paged.cut_power();
    assert_eq!(unreadable_chunks(&mut paged), lost);
    let layers = LayerSet::single(LAYER);
    let resolve = StoreOp::Resolve { volume: VOLUME, pg: PG, layers, block, blocks: 1 };
    assert_eq!(paged.rig.read(resolve, &mut paged.rng), Err(StoreError::BadBlock { block }));
    assert!(paged.list(PG).is_err(), "the replica is no source for a resync");
    assert_eq!(paged.list(OTHER_PG).map(|chunks| chunks.len()), Ok(1));

    paged.rig.submit(StoreOp::DropPg { pg: PG });
    paged.flush();
    paged.cut_power();
    assert_eq!(
        (paged.rig.store.damaged_pgs(), paged.read(PG, block)),
        (vec![], Ok(BlockState::Absent))
    );
}

#[test]
fn a_corrupt_page_loses_only_its_range_until_the_pg_is_dropped() {
    lose_a_page();
    assert_caught(Mutant::BadPageReadsAbsent, lose_a_page);
}

/// Other writes continue during the census, and the power fails after some of its steps.
#[test]
fn the_cells_of_a_lost_page_are_freed() {
    for steps in [0, 3, 10, 30, 100, 1000] {
        let mut paged = Paged::new(13 + steps);
        let block_at = |block| (block, data(LAYER, block, &[block + 1]).state_at(0));
        for first in (0..600).step_by(50) {
            paged.copy(PG, LAYER, (first..first + 50).map(|chunk| block_at(chunk * 32)));
        }
        paged.flush();
        paged.cut_power();
        let page = paged.rig.index_cells()[3];
        paged.rig.disk.rot(page * 4096 + 77, 1);
        let first_lost = (0..600).find(|chunk| paged.read(PG, chunk * 32).is_err()).unwrap();
        paged.copy(PG, LAYER, [1, 599 * 32 + 1].into_iter().map(block_at));
        paged.copy(PG, LAYER, [(0, BlockState::Zero), (599 * 32, BlockState::Zero)].into_iter());
        paged.rig.store.fold();
        paged.finish_ops();
        (0..steps).for_each(|_| _ = paged.rig.step(&mut paged.rng));
        if steps < 1000 {
            paged.cut_power();
        }

        let lost = (first_lost..600).filter(|chunk| paged.read(PG, chunk * 32).is_err()).count();
        paged.flush();
        for _ in 0..2 {
            paged.rig.owners().unwrap_or_else(|why| panic!("after {steps} steps: {why}"));
            assert_eq!(paged.rig.store.stats().blocks_stored, 600 - lost as u64);
            paged.cut_power();
            paged.rig.settle(&mut paged.rng);
        }
    }
}

#[test]
fn deleting_the_damaged_volume_makes_the_replica_intact() {
    let mut paged = Paged::filled(12);
    let other = LayerId(1);
    paged.copy(PG, other, [(0, BlockState::Zero)].into_iter());
    paged.flush();
    paged.cut_power();
    paged.rig.disk.rot(paged.rig.index_cells()[3] * 4096 + 77, 1);
    assert!(paged.list(PG).is_err());
    assert_eq!(paged.rig.store.damaged_volumes(), [VOLUME].into());
    for (layer, damaged) in [(LayerId(4), vec![PG]), (LAYER, vec![])] {
        paged.rig.submit(StoreOp::DeleteLayer { layer });
        paged.rig.settle(&mut paged.rng);
        assert_eq!(paged.rig.store.damaged_pgs(), damaged);
        paged.cut_power();
        paged.rig.settle(&mut paged.rng);
        assert_eq!(paged.rig.store.damaged_pgs(), damaged);
    }
    assert_eq!(paged.list(PG), Ok([((other, 0), 1)].into()));
}

#[test]
fn a_read_error_loses_a_page_only_after_all_retries() {
    for (errors, is_lost) in [(4, false), (u32::MAX, true)] {
        let mut paged = Paged::filled(9);
        paged.rig.disk.unreadable = (paged.rig.index_cells()[0], errors);
        assert_eq!(paged.read(PG, 0).is_err(), is_lost);
    }
}

#[test]
fn an_unresponsive_disk_is_fenced_and_loses_no_page() {
    let mut paged = Paged::filled(10);
    paged.rig.disk.fails_all_reads = true;
    assert_eq!(paged.read(PG, 0), Err(StoreError::Fenced));
    let image = std::mem::replace(&mut paged.rig.disk, Disk::new(Image::blank(0))).settle();
    paged.rig = Paged::open(Disk::new(image), &mut paged.rng);
    assert!(unreadable_chunks(&mut paged).is_empty());
}

#[test]
fn sequential_reads_fetch_each_checksum_page_once() {
    let mut paged = Paged::new(11);
    for block in (0..2048).step_by(32) {
        assert_eq!(paged.write(block, block + 1, data(LAYER, block, &[block; 32])), Ok(()));
    }
    paged.flush();
    paged.cut_power();
    for block in (0..2048).step_by(32) {
        paged
            .rig
            .read(StoreOp::Read { pg: PG, layer: LAYER, block, blocks: 32 }, &mut paged.rng)
            .expect("intact");
    }
    assert!(paged.rig.store.stats().crc_reads <= 3, "{:?}", paged.rig.store.stats());
}
