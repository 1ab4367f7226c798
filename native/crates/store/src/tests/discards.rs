//! Tests that a discard costs by the blocks that it finds, and not by its range.

use shoal_types::message::Body;
use shoal_types::rng::SeededRng;
use shoal_types::{BlockState, LayerId, PgEpoch, PgId, StoreOp, StoreReply, Version, VolumeId};

use crate::mutants::{Mutant, enable};
use crate::tests::harness::rig::Rig;
use crate::tests::harness::workload::data;

const PG: PgId = PgId::new(1, 0);
const LAYER: LayerId = LayerId(10);
const VOLUME: VolumeId = VolumeId(1);

fn opened(rng: &mut SeededRng) -> Rig {
    let mut rig = Rig::fresh(rng);
    rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: LAYER });
    rig
}

fn write(rig: &mut Rig, seq: u64, block: u64, body: Body, rng: &mut SeededRng) {
    rig.submit(StoreOp::Write {
        volume: VOLUME,
        pg: PG,
        layer: LAYER,
        block,
        version: Version::new(1, seq),
        stamp: PgEpoch(1),
        watermark: None,
        body,
        origin: Default::default(),
    });
    rig.settle(rng);
}

/// Returns the number of blocks that have been folded since the start.
fn fold(rig: &mut Rig, rng: &mut SeededRng) -> u64 {
    rig.store.fold();
    rig.settle(rng);
    rig.store.stats().folded_blocks
}

#[test]
fn a_discard_leaves_only_the_blocks_that_it_found_to_the_fold() {
    let rng = &mut SeededRng::new(1);
    let mut rig = opened(rng);
    write(&mut rig, 1, 2, data(LAYER, 2, &[1, 2]), rng);
    write(&mut rig, 2, 63, data(LAYER, 63, &[3]), rng);
    fold(&mut rig, rng);
    write(&mut rig, 3, 64, data(LAYER, 64, &[4]), rng);
    write(&mut rig, 4, 3, Body::Clear { blocks: 250 }, rng);
    let read = StoreOp::Read { pg: PG, layer: LAYER, block: 0, blocks: 256 };
    let Ok(StoreReply::Blocks(blocks)) = rig.read(read, rng) else { panic!("unreadable") };
    let zeros: Vec<usize> = (0..256).filter(|at| blocks[*at] == BlockState::Zero).collect();
    assert_eq!(zeros, [3, 63, 64]);
    assert!(blocks[2].data().is_some(), "the block before the range is kept");
    assert_eq!(fold(&mut rig, rng), 3 + 3);
}

/// A member without the version would appear to have lost a write (docs/internals/protocol.md, rule 31).
#[test]
fn a_discard_of_absent_blocks_logs_its_version() {
    let logs_version = || {
        let rng = &mut SeededRng::new(1);
        let mut rig = opened(rng);
        write(&mut rig, 1, 0, data(LAYER, 0, &[1]), rng);
        let commits = rig.store.stats().commits;
        write(&mut rig, 2, 256, Body::Clear { blocks: 256 }, rng);
        rig.store.newest_version(VOLUME, PG) == Version::new(1, 2)
            && rig.store.stats().commits == commits + 1
    };
    assert!(logs_version());
    enable(Some(Mutant::ClearForgetsVersion));
    assert!(!logs_version());
    enable(None);
}
