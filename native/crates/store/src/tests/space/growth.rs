//! Tests that a store grows into an enlarged disk, with a power cut at every step.

use shoal_types::rng::SeededRng;
use shoal_types::{BlockState, LayerId, PgEpoch, PgId, StoreOp, StoreReply, Version, VolumeId};

use crate::GrowError;
use crate::layout::CELL_BYTES;
use crate::tests::harness::disk::{Disk, Image};
use crate::tests::harness::model::{Model, seed_of};
use crate::tests::harness::rig::{DISK_BYTES, Rig, formatted, recover};
use crate::tests::harness::workload::data;

const VOLUME: VolumeId = VolumeId(1);
const LAYER: LayerId = LayerId(10);
const PG: PgId = PgId::new(1, 0);
/// The size of the grown disk, which ends in the middle of a slot.
const GROWN_BYTES: u64 = DISK_BYTES * 3 / 2 + 5 * CELL_BYTES;

fn open(image: Image, rng: &mut SeededRng) -> Rig {
    let (disk, store) = recover(Disk::new(image), rng, |_, _| {});
    Rig::new(disk, store.expect("a valid store").0, Model::default())
}

fn enlarged(image: &Image, bytes: u64) -> Image {
    let mut larger = Image::blank(bytes);
    larger.write(0, &image.read(0, image.bytes()));
    larger
}

/// Writes chunks from block `from` until the store is full, and returns the first rejected block.
fn fill(rig: &mut Rig, from: u64, rng: &mut SeededRng) -> u64 {
    let is_rejected = |&block: &u64| {
        let body = data(LAYER, block, &(block + 1..block + 33).collect::<Vec<_>>());
        let version = Version::new(1, block + 1);
        let stamp = PgEpoch(1);
        let volume = VOLUME;
        let pg = PG;
        let layer = LAYER;
        let watermark = Some(version);
        rig.submit(StoreOp::Write {
            volume,
            pg,
            layer,
            block,
            version,
            stamp,
            watermark,
            body,
            origin: Default::default(),
        });
        rig.settle(rng);
        rig.ops.last().expect("just submitted").1 != Some(Ok(()))
    };
    (from..).step_by(32).find(is_rejected).expect("the disk is finite")
}

fn assert_holds(rig: &mut Rig, blocks: u64, rng: &mut SeededRng) {
    for block in (31..blocks).step_by(32) {
        let reply = rig.read(StoreOp::Read { pg: PG, layer: LAYER, block, blocks: 1 }, rng);
        let Ok(StoreReply::Blocks(found)) = reply else { panic!("{reply:?}") };
        assert!(matches!(&found[0], BlockState::Data { data, .. } if seed_of(data) == block + 1));
    }
}

#[test]
fn a_full_store_grows_and_survives_a_power_cut_at_every_step() {
    let rng = &mut SeededRng::new(1);
    let mut rig = open(enlarged(&formatted(DISK_BYTES), GROWN_BYTES), rng);
    rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: LAYER });
    let before = fill(&mut rig, 0, rng);
    let free = rig.store.stats().cells_free;
    rig.store.grow(GROWN_BYTES).unwrap();
    assert_eq!(rig.store.grow(GROWN_BYTES), Err(GrowError::Busy));
    rig.drain();
    let mut sizes = std::collections::BTreeSet::new();
    while rig.store.is_growing() {
        for image in rig.disk.every_power_cut(4) {
            let mut survivor = open(image, rng);
            assert_holds(&mut survivor, before, rng);
            sizes.insert(survivor.store.device_bytes());
        }
        rig.step(rng);
    }
    assert_eq!(sizes, [DISK_BYTES, GROWN_BYTES].into());
    let added = (GROWN_BYTES - DISK_BYTES) / CELL_BYTES;
    assert_eq!(rig.store.stats().cells_free, free + added);
    let after = fill(&mut rig, before, rng);
    assert!(after - before > added * 9 / 10, "{before}, then {after} blocks");

    // Either superblock suffices, and cell 0 does so even if the disk is enlarged again.
    let image = rig.disk.power_cut(rng);
    let mut without_first = image.clone();
    without_first.flip(100, 1);
    for image in [without_first, enlarged(&image, 2 * GROWN_BYTES)] {
        let mut survivor = open(image, rng);
        assert_eq!(survivor.store.device_bytes(), GROWN_BYTES);
        assert_holds(&mut survivor, after, rng);
    }
}

#[test]
fn a_scrub_does_not_restore_the_old_superblock() {
    for seed in 0..8 {
        let rng = &mut SeededRng::new(seed);
        let mut rig = open(enlarged(&formatted(DISK_BYTES), GROWN_BYTES), rng);
        rig.disk.rot(100, 1);
        let max_bytes = rig.store.device_bytes_max();
        assert_eq!(rig.store.grow(max_bytes + 1), Err(GrowError::TooLarge { max_bytes }));
        rig.store.grow(GROWN_BYTES).unwrap();
        rig.store.check_metadata(u64::MAX);
        rig.settle(rng);
        let image = enlarged(&rig.disk.settle(), 2 * GROWN_BYTES);
        assert_eq!(open(image, rng).store.device_bytes(), GROWN_BYTES, "seed {seed}");
    }
}
