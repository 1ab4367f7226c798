//! Tests what random requests cost a full store that has the default memory per byte of disk, and
//! that the memory goes where it is used.

use shoal_types::checksum::block_crc;
use shoal_types::rng::SeededRng;
use shoal_types::{LayerId, PgEpoch, PgId, Raise, StoreOp, Version, VolumeId};

use crate::Budget;
use crate::tests::harness::disk::Disk;
use crate::tests::harness::model::Model;
use crate::tests::harness::rig::{Rig, formatted, recover};
use crate::tests::harness::workload::data;

const VOLUME: VolumeId = VolumeId(1);
const LAYER: LayerId = LayerId(1);
const PG: PgId = PgId::new(1, 0);
const DATA_BYTES: u64 = 2 << 30;
const BLOCKS: u64 = DATA_BYTES / 4096;
const CHUNKS: u64 = BLOCKS / 32;
/// The default for a disk of which the data fills 95 %.
const MEMORY_BYTES: u64 = DATA_BYTES / 95 * 100 / 2048;
/// The blocks of each write that fills the volume.
const PIECE_BLOCKS: u64 = 256;

struct FullStore {
    rig: Rig,
    rng: SeededRng,
}

impl FullStore {
    fn new() -> Self {
        let mut rng = SeededRng::new(1);
        let (disk, store) = recover(Disk::new(formatted(DATA_BYTES / 4 * 5)), &mut rng, |_, _| {});
        let mut rig = Rig::new(disk, store.expect("a fresh store").0, Model::default());
        let dirty_bytes = MEMORY_BYTES / 4;
        rig.store.set_budget(Budget {
            memory_bytes: MEMORY_BYTES,
            dirty_bytes,
            ..Budget::default()
        });
        rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: LAYER });
        rig.submit(StoreOp::Raise(Raise { pgs: vec![(PG, PgEpoch(1))], ..Raise::default() }));
        // A CRC is affine, so that of a block follows from those of its piece and of its offset.
        let crc = |block| block_crc(LAYER, block, &[0; 4096]);
        let by_offset: Vec<u32> = (0..PIECE_BLOCKS).map(|offset| crc(offset) ^ crc(0)).collect();
        for block in (0..BLOCKS).step_by(PIECE_BLOCKS as usize) {
            rig.settle(&mut rng);
            let first = crc(block);
            let crcs: Vec<u32> = by_offset.iter().map(|offset| first ^ offset).collect();
            let stamp = (Version::new(1, 1 + block / PIECE_BLOCKS), PgEpoch(1));
            rig.store.preload((PG, LAYER, block), stamp, &crcs);
        }
        rig.store.checkpoint();
        rig.settle(&mut rng);
        Self { rig, rng }
    }

    /// Reads `count` blocks that `next` chooses. Returns the disk reads of metadata per 100 of them.
    fn read(&mut self, count: u64, mut next: impl FnMut(&mut SeededRng) -> u64) -> u64 {
        let before = self.rig.store.stats();
        for _ in 0..count {
            let block = next(&mut self.rng);
            let op = StoreOp::Read { pg: PG, layer: LAYER, block, blocks: 1 };
            self.rig.read(op, &mut self.rng).expect("the block is intact");
        }
        let after = self.rig.store.stats();
        let pages = after.crc_reads + after.index_reads - before.crc_reads - before.index_reads;
        let misses =
            after.crc_misses + after.index_misses - before.crc_misses - before.index_misses;
        assert_eq!((after.reads - before.reads, misses), (count, pages), "the metrics are right");
        self.assert_within_budget();
        pages * 100 / count
    }

    fn write(&mut self, seq: u64) {
        let block = self.rng.below(BLOCKS);
        self.rig.submit(StoreOp::Write {
            volume: VOLUME,
            pg: PG,
            layer: LAYER,
            block,
            version: Version::new(2, seq),
            stamp: PgEpoch(1),
            watermark: Some(Version::new(2, seq - 1)),
            body: data(LAYER, block, &[seq]),
            origin: Default::default(),
        });
        self.rig.settle(&mut self.rng);
        self.rig.ops.clear();
        self.assert_within_budget();
    }

    /// One page of checksums is cached beyond the budget.
    fn assert_within_budget(&self) {
        let memory = self.rig.store.stats().memory;
        assert!(memory.total() <= MEMORY_BYTES + 4500, "{memory:?}");
    }
}

#[test]
fn the_memory_follows_the_load() {
    let mut store = FullStore::new();
    let in_quarter =
        |quarter: u64| move |rng: &mut SeededRng| quarter * BLOCKS / 4 + rng.below(BLOCKS / 4);
    assert!(store.read(CHUNKS / 4, in_quarter(0)) < 5, "free memory takes whole pages");
    assert_eq!(store.read(CHUNKS / 4, in_quarter(0)), 0);

    store.read(CHUNKS / 2, |rng| rng.below(BLOCKS));
    let extra = store.read(CHUNKS / 4, |rng| rng.below(BLOCKS));
    assert!(extra < 60, "100 reads of the whole disk took {extra} more");
    assert!(store.rig.store.stats().memory_for_all_metadata > 2 * MEMORY_BYTES);

    let mut blocks = (0..BLOCKS).step_by(8);
    let extra = store.read(CHUNKS / 4, |_| blocks.next().expect("the volume is large"));
    assert!(extra <= 2, "100 small sequential reads took {extra} more");

    store.read(CHUNKS, in_quarter(2));
    assert!(store.read(CHUNKS / 4, in_quarter(2)) < 5, "a new working set replaces the old one");

    (1..2000).for_each(|seq| store.write(seq));
    let index_reads = store.rig.store.stats().index_reads;
    (2000..4000).for_each(|seq| store.write(seq));
    assert_eq!(store.rig.store.stats().index_reads, index_reads, "writes displace only checksums");
}
