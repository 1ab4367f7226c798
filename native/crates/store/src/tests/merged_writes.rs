//! Tests that the direct writes of a resync are merged, without delaying a client's write.

use shoal_types::rng::SeededRng;
use shoal_types::{
    BLOCK_BYTES, BlockState, Body, CopyItem, LayerId, PgEpoch, PgId, StoreOp, StoreReply, Version,
    VolumeId,
};

use crate::tests::harness::disk::Disk;
use crate::tests::harness::model::seed_of;
use crate::tests::harness::rig::{Rig, recover};
use crate::tests::harness::workload::data;

const VOLUME: VolumeId = VolumeId(1);
const LAYER: LayerId = LayerId(10);
const PG: PgId = PgId::new(1, 0);
const CHUNKS: u64 = 12;

/// Returns a resync's copy of one chunk. The seed of each block's data is its number plus one.
fn copy(chunk: u64) -> StoreOp {
    let item = |block| {
        let Body::Data { data, crcs, .. } = data(LAYER, block, &[block + 1]) else {
            unreachable!()
        };
        assert_eq!(data.len(), BLOCK_BYTES);
        // The change of version in the middle of the chunk needs a second record.
        let version = Version::new(1, 1 + block / 20);
        CopyItem {
            block,
            version,
            stamp: PgEpoch(1),
            state: BlockState::Data { data: data.into(), crc: crcs[0] },
        }
    };
    StoreOp::Copy {
        volume: VOLUME,
        pg: PG,
        layer: LAYER,
        items: (chunk * 32..chunk * 32 + 32).map(item).collect(),
    }
}

fn copying(rng: &mut SeededRng) -> Rig {
    let mut rig = Rig::fresh(rng);
    rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: LAYER });
    rig.settle(rng);
    (0..CHUNKS).for_each(|chunk| rig.submit(copy(chunk)));
    rig
}

#[test]
fn chunks_that_arrive_during_a_write_share_the_next_and_survive_a_power_cut() {
    let mut rng = SeededRng::new(1);
    let mut rig = copying(&mut rng);
    let mut commands = 0;
    while rig.outstanding() > 0 {
        assert!(rig.step(&mut rng));
        commands += 1;
    }
    assert!(
        commands <= 6,
        "three direct writes and at most three batches, not {commands} commands"
    );
    let (disk, store) = recover(Disk::new(rig.disk.power_cut(&mut rng)), &mut rng, |_, _| {});
    let mut rig = Rig::new(disk, store.expect("an intact disk").0, rig.base);
    for block in 0..CHUNKS * 32 {
        let read =
            rig.read(StoreOp::ReadVersioned { pg: PG, layer: LAYER, block, blocks: 1 }, &mut rng);
        let Ok(StoreReply::Versioned(found)) = read else { panic!("{read:?}") };
        let (version, _, BlockState::Data { data, .. }) = &found[0] else { panic!("{found:?}") };
        assert_eq!((*version, seed_of(data)), (Version::new(1, 1 + block / 20), block + 1));
    }
}

#[test]
fn another_op_releases_the_held_write() {
    let mut rig = copying(&mut SeededRng::new(1));
    assert_eq!(rig.disk.in_flight_count(), 2);
    rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: LayerId(11) });
    assert_eq!(rig.disk.in_flight_count(), 3);
}
