//! Checks what the pack job packs and when, and how packed data behaves under overwrites, corruption
//! and a full disk. The random and the exhaustive crash tests cover its interleavings.

use std::ops::Range;

use shoal_types::checksum::block_crc;
use shoal_types::message::Body;
use shoal_types::rng::SeededRng;
use shoal_types::split::PgSplit;
use shoal_types::{
    BlockState, CopyItem, LayerId, PgEpoch, PgId, Raise, RepairSource, StoreError, StoreOp,
    StoreReply, Version, VolumeId, WriteOrigin,
};

use crate::index::packed::UNITS;
use crate::mutants::{Mutant, enable};
use crate::tests::harness::model::{COMPRESSIBLE, fill};
use crate::tests::harness::rig::Rig;
use crate::tests::harness::workload::data;
use crate::{Scrub, ScrubStep};

const VOLUME: VolumeId = VolumeId(1);
const LAYER: LayerId = LayerId(10);
const PG: PgId = PgId::new(1, 0);
const AGE_MS: u64 = 600_000;
/// The cells of a unit of compressible blocks: the part of each that is not zeros.
const PIECE_CELLS: u64 = 5;

struct Test {
    rig: Rig,
    rng: SeededRng,
}

impl Test {
    fn new() -> Self {
        let mut rng = SeededRng::new(1);
        let mut rig = Rig::fresh(&mut rng);
        rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: LAYER });
        rig.store.set_compressed([VOLUME].into(), AGE_MS);
        Self { rig, rng }
    }

    fn settle(&mut self) {
        self.rig.settle(&mut self.rng);
    }

    fn submit(&mut self, block: u64, body: Body, origin: WriteOrigin) -> Result<(), StoreError> {
        let volume = VOLUME;
        let pg = PG;
        let layer = LAYER;
        let stamp = PgEpoch(1);
        let version = Version::new(1, self.rig.ops.len() as u64);
        let watermark = Some(version);
        let op =
            StoreOp::Write { volume, pg, layer, block, version, stamp, watermark, body, origin };
        self.rig.submit(op);
        self.settle();
        self.rig.ops.last().and_then(|(_, result)| *result).expect("it has completed")
    }

    /// Writes blocks whose seeds are `kind` plus their numbers.
    fn write(&mut self, blocks: Range<u64>, kind: u64) -> Result<(), StoreError> {
        let seeds: Vec<u64> = blocks.clone().map(|block| kind + block).collect();
        self.submit(blocks.start, data(LAYER, blocks.start, &seeds), WriteOrigin::Client)
    }

    fn read(&mut self, blocks: Range<u64>) -> Result<StoreReply, StoreError> {
        let block = blocks.start;
        let blocks = blocks.count() as u32;
        self.rig.read(StoreOp::ReadVersioned { pg: PG, layer: LAYER, block, blocks }, &mut self.rng)
    }

    fn fold(&mut self) {
        self.rig.store.fold();
        self.settle();
    }

    fn pack(&mut self) {
        self.rig.store.pack_now(VOLUME);
        assert!(self.rig.store.is_packing(VOLUME));
        self.settle();
        assert!(!self.rig.store.is_packing(VOLUME));
    }

    /// Lets time pass as a driver does, from one deadline to the next.
    fn wait(&mut self, ms: u64) {
        let until = self.rig.store.cx.now_ms + ms;
        while let Some(at) = self.rig.store.next_deadline().filter(|at| *at < until) {
            self.rig.store.tick(at);
            self.settle();
        }
        self.rig.store.tick(until);
        self.settle();
    }

    /// Returns the numbers of blocks and of their cells, after checking that no cell has leaked.
    fn usage(&self) -> (u64, u64) {
        self.rig.owners().unwrap_or_else(|why| panic!("{why}"));
        (self.rig.store.layer_usage(LAYER), self.rig.store.stats().blocks_stored)
    }
}

#[test]
fn packing_changes_no_block_version_or_stamp() {
    let mut t = Test::new();
    for (blocks, kind) in [(0..40, COMPRESSIBLE), (44..48, COMPRESSIBLE), (48..64, 0), (70..71, 0)]
    {
        t.write(blocks, kind).unwrap();
    }
    t.fold();
    let before = t.read(0..80).unwrap();
    t.pack();
    assert_eq!(t.usage(), (61, 2 * PIECE_CELLS + 4 + 16 + 1));
    assert!(t.read(0..80).unwrap() == before);
    let StoreReply::Versioned(before) = before else { unreachable!() };
    assert!(t.read(45..46).unwrap() == StoreReply::Versioned(before[45..46].to_vec()));
}

#[test]
fn only_cold_data_of_compressed_volumes_is_packed() {
    let mut t = Test::new();
    t.write(0..64, COMPRESSIBLE).unwrap();
    for _ in 0..25 {
        assert_eq!(t.usage().1 == 32 + 2 * PIECE_CELLS, t.rig.store.cx.now_ms > AGE_MS);
        t.write(40..41, COMPRESSIBLE).unwrap();
        t.wait(AGE_MS / 10);
    }
    t.wait(2 * AGE_MS);
    assert_eq!(t.usage(), (64, 4 * PIECE_CELLS));
    t.wait(2 * AGE_MS);
    assert_eq!(t.rig.store.next_deadline(), None, "nothing is left to do");
    t.rig.store.set_compressed([].into(), AGE_MS);
    t.write(64..80, COMPRESSIBLE).unwrap();
    t.wait(3 * AGE_MS);
    assert_eq!(t.usage(), (80, 4 * PIECE_CELLS + 16));
    t.rig.store.set_compressed([VOLUME].into(), AGE_MS);
    t.wait(2 * AGE_MS);
    assert_eq!(t.usage(), (80, 5 * PIECE_CELLS));
}

#[test]
fn copies_of_a_resync_are_packed_as_soon_as_they_are_settled() {
    let mut t = Test::new();
    let version = Version::new(1, 7);
    let item = |block| {
        let state = data(LAYER, block, &[COMPRESSIBLE + block]).state_at(0);
        CopyItem { block, version, stamp: PgEpoch(1), state }
    };
    let items = (0..16).map(item).collect();
    t.rig.submit(StoreOp::Copy { volume: VOLUME, pg: PG, layer: LAYER, items });
    t.settle();
    t.pack();
    assert_eq!(t.usage(), (16, 16), "a head may still resend them");
    assert!(t.rig.store.has_unsettled_writes(&[LAYER]));
    let watermarks = vec![(VOLUME, PG, version)];
    t.rig.submit(StoreOp::Raise(Raise { watermarks, ..Raise::default() }));
    t.wait(AGE_MS / 60);
    assert_eq!(t.usage(), (16, PIECE_CELLS));
    assert!(!t.rig.store.has_unsettled_writes(&[LAYER]));
}

#[test]
fn both_halves_of_a_split_are_packed() {
    let mut t = Test::new();
    t.write(0..256, COMPRESSIBLE).unwrap();
    t.fold();
    t.rig.submit(StoreOp::SplitPg(PgSplit { pg: PG, pg_count: 1, extent_len: 32 }));
    t.settle();
    t.wait(2 * AGE_MS);
    assert_eq!(t.usage(), (256, 16 * PIECE_CELLS));
}

#[test]
fn incompressible_data_is_read_once_for_each_change() {
    let mut t = Test::new();
    t.write(0..32, 0).unwrap();
    let packed_bytes = |t: &mut Test| {
        t.rig.store.set_compressed([].into(), AGE_MS);
        t.rig.store.set_compressed([VOLUME].into(), AGE_MS);
        t.pack();
        t.rig.store.stats().pack_read_bytes >> 10
    };
    assert_eq!([packed_bytes(&mut t), packed_bytes(&mut t)], [128, 128]);
    t.write(0..15, COMPRESSIBLE).unwrap();
    assert_eq!(packed_bytes(&mut t), 192);
    assert_eq!(t.usage(), (32, PIECE_CELLS + 16));
}

#[test]
fn a_piece_is_rewritten_when_half_of_it_is_dead() {
    let mut t = Test::new();
    t.write(0..16, COMPRESSIBLE).unwrap();
    t.pack();
    t.write(0..7, COMPRESSIBLE + 100).unwrap();
    t.pack();
    assert_eq!(t.usage(), (16, PIECE_CELLS + 7));
    t.write(7..8, COMPRESSIBLE + 100).unwrap();
    t.pack();
    assert_eq!(t.usage(), (16, PIECE_CELLS));
    t.write(0..15, 0).unwrap();
    t.fold();
    assert_eq!(t.usage(), (16, PIECE_CELLS + 15));
    let before = t.read(0..16).unwrap();
    t.pack();
    assert_eq!(t.usage(), (16, 16), "the last block is unpacked");
    assert!(t.read(0..16).unwrap() == before);
    t.write(0..16, COMPRESSIBLE).unwrap();
    t.pack();
    t.submit(0, Body::Zero { blocks: 16 }, WriteOrigin::Client).unwrap();
    t.fold();
    assert_eq!(t.usage(), (0, 0));
}

/// Runs a scrub, and returns the corrupt blocks.
fn scrub(t: &mut Test) -> Vec<u64> {
    let mut scrub = Scrub::new(Some([LAYER].into()), 0, 0);
    let mut bad = Vec::new();
    loop {
        match scrub.step(u64::MAX / 2, &mut t.rig.store) {
            ScrubStep::Read { token, op } => {
                let result = t.rig.read(op, &mut t.rng);
                bad.extend(scrub.on_done(token, &result, &mut t.rig.store).map(|bad| bad.block));
            }
            ScrubStep::Done => return bad,
            _ => t.settle(),
        }
    }
}

#[test]
fn a_piece_is_repaired_whatever_has_happened_to_its_cells() {
    let faults: [fn(&mut Rig, u64, u64); 4] = [
        |rig, cell, _| rig.disk.rot(cell * 4096 + 5000, 1),
        |rig, cell, _| rig.disk.unreadable = (cell, u32::MAX),
        |rig, cell, _| (0..PIECE_CELLS).for_each(|i| rig.disk.misplace(cell + i, None)),
        |rig, cell, other| {
            (0..PIECE_CELLS).for_each(|i| rig.disk.misplace(cell + i, Some(other + i)));
        },
    ];
    for fault in faults {
        let mut t = Test::new();
        t.write(0..32, COMPRESSIBLE).unwrap();
        t.pack();
        let before = t.read(0..32).unwrap();
        let entry = t.rig.entries().into_values().next().expect("one chunk");
        let [cell, other] = UNITS.map(|unit| entry.packed_piece(unit).unwrap().cells().start);
        fault(&mut t.rig, cell, other);
        assert_eq!(t.read(3..20), Err(StoreError::BadBlock { block: 3 }));
        assert!(scrub(&mut t).into_iter().eq(0..16));
        for block in 0..16 {
            let mut repair = |seed| {
                let data = bytes::Bytes::from(fill(seed));
                let crc = block_crc(LAYER, block, &data);
                let source = RepairSource::InSync;
                let op = StoreOp::Repair { pg: PG, layer: LAYER, block, data, crc, source };
                t.rig.read(op, &mut t.rng)
            };
            assert_eq!(repair(7), Err(StoreError::BadBlock { block }), "other data is refused");
            assert_eq!(repair(COMPRESSIBLE + block), Ok(StoreReply::Done));
        }
        t.rig.disk.unreadable = (0, 0);
        t.pack();
        assert_eq!(t.usage(), (32, 2 * PIECE_CELLS));
        assert!(t.read(0..32).unwrap() == before);
    }
}

#[test]
fn a_corrupt_block_is_not_packed() {
    let mut t = Test::new();
    t.write(0..32, COMPRESSIBLE).unwrap();
    t.fold();
    let cell = t.rig.cell_of(PG, LAYER, 3).expect("it was folded");
    t.rig.disk.rot(cell * 4096, 1);
    t.pack();
    assert_eq!(t.usage(), (32, 16 + PIECE_CELLS));
    assert_eq!(scrub(&mut t), [3]);
}

#[test]
fn checksums_of_packed_blocks_need_no_read() {
    let mut t = Test::new();
    t.write(0..16, COMPRESSIBLE).unwrap();
    t.pack();
    t.rig.disk.fails_all_reads = true;
    let op = StoreOp::Checksums { pg: PG, layer: LAYER, block: 5, blocks: 1 };
    let Ok(StoreReply::Versioned(found)) = t.rig.read(op, &mut t.rng) else { panic!("failed") };
    assert_eq!(found[0].2, BlockState::Lost { crc: block_crc(LAYER, 5, &fill(COMPRESSIBLE + 5)) });
}

/// Writes from `first` on until not even one block fits.
fn fill_disk(t: &mut Test, mut first: u64, kind: u64) -> u64 {
    for count in [16, 1] {
        while t.write(first..first + count, kind).is_ok() {
            first += count;
        }
        t.fold();
    }
    first
}

/// Returns the results of a client's overwrite of a packed block on a full disk, and of an undo.
fn overwrite_on_a_full_disk() -> [Result<(), StoreError>; 2] {
    let mut t = Test::new();
    t.write(0..16, COMPRESSIBLE).unwrap();
    t.pack();
    fill_disk(&mut t, 16, 0);
    let origins = [WriteOrigin::Client, WriteOrigin::Undo];
    let results = origins.map(|origin| t.submit(3, data(LAYER, 3, &[9]), origin));
    let new_block = t.submit(1 << 20, data(LAYER, 1 << 20, &[9]), WriteOrigin::Undo);
    assert_eq!(new_block, Err(StoreError::NoSpace), "the reserve is only for packed blocks");
    t.fold();
    t.usage();
    results
}

#[test]
fn on_a_full_disk_only_an_undo_replaces_a_packed_block() {
    let expected = [Err(StoreError::NoSpace), Ok(())];
    assert_eq!(overwrite_on_a_full_disk(), expected);
    enable(Some(Mutant::UndoWithoutReserve));
    let results = overwrite_on_a_full_disk();
    enable(None);
    assert_ne!(results, expected);
}

#[test]
fn packing_makes_room_on_a_full_disk() {
    let mut t = Test::new();
    let end = fill_disk(&mut t, 0, COMPRESSIBLE);
    t.pack();
    assert!(t.usage().1 < end / 3, "{:?}", t.usage());
    assert!(fill_disk(&mut t, end, COMPRESSIBLE) > end * 3 / 2);
}

#[test]
fn closing_or_fencing_ends_a_batch_at_any_point() {
    for (steps, is_fenced) in (0..40).flat_map(|steps| [(steps, false), (steps, true)]) {
        let mut t = Test::new();
        t.write(0..128, COMPRESSIBLE).unwrap();
        t.fold();
        t.rig.store.pack_now(VOLUME);
        t.rig.drain();
        (0..steps).for_each(|_| _ = t.rig.step(&mut t.rng));
        if is_fenced {
            t.rig.store.fence();
            assert_eq!(t.rig.store.poll(), None, "the job's reads have no token");
        } else {
            t.rig.store.close();
            t.settle();
            assert_eq!(t.usage().0, 128);
        }
    }
}
