//! Tests writes whose data does not match its checksums. The member refuses those, so they stand for a
//! fault of memory after its check.

use shoal_types::rng::SeededRng;
use shoal_types::{
    Body, LayerId, PgEpoch, PgId, StoreError, StoreOp, Version, VolumeId, WriteOrigin,
};

use crate::tests::harness::disk::Disk;
use crate::tests::harness::rig::{Rig, recover};
use crate::tests::harness::workload::data;

const VOLUME: VolumeId = VolumeId(1);
const LAYER: LayerId = LayerId(10);
const PG: PgId = PgId::new(1, 0);

fn write(block: u64, body: Body) -> StoreOp {
    StoreOp::Write {
        volume: VOLUME,
        pg: PG,
        layer: LAYER,
        block,
        version: Version::new(1, 1 + block),
        stamp: PgEpoch(1),
        watermark: None,
        body,
        origin: WriteOrigin::Client,
    }
}

/// Writes `blocks` from block 1 on, the last with a wrong checksum, between two intact writes. Returns the
/// result of that write, and that of reading it after a power cut.
fn write_wrongly(mut rig: Rig, blocks: u64, rng: &mut SeededRng) -> [Result<(), StoreError>; 2] {
    let mut body = data(LAYER, 1, &vec![5; blocks as usize]);
    let Body::Data { crcs, .. } = &mut body else { unreachable!() };
    crcs[blocks as usize - 1] ^= 1;
    rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: LAYER });
    rig.submit(write(0, data(LAYER, 0, &[1])));
    rig.submit(write(1, body));
    rig.submit(write(100, data(LAYER, 100, &[2])));
    rig.settle(rng);
    let written = rig.ops[rig.ops.len() - 2].1.expect("it has completed");
    let (disk, store) = recover(Disk::new(rig.disk.power_cut(rng)), rng, |_, _| {});
    let mut rig = Rig::new(disk, store.expect("an intact disk").0, rig.base);
    let mut read =
        |block, blocks| rig.read(StoreOp::Read { pg: PG, layer: LAYER, block, blocks }, rng);
    for (block, seed) in [(0, 1), (100, 2)] {
        let expected = vec![data(LAYER, block, &[seed]).state_at(0)];
        assert_eq!(read(block, 1), Ok(shoal_types::StoreReply::Blocks(expected)));
    }
    [written, read(1, blocks as u32).map(drop)]
}

#[test]
fn a_wrong_checksum_never_enters_the_log_and_harms_no_other_write() {
    let rng = &mut SeededRng::new(1);
    let bad = |block| Err(StoreError::BadBlock { block });
    assert_eq!(write_wrongly(Rig::fresh(rng), 2, rng), [bad(2), Ok(())]);
    assert_eq!(write_wrongly(Rig::with_log(rng), 16, rng), [bad(16), Ok(())], "large, but logged");
    assert_eq!(write_wrongly(Rig::fresh(rng), 16, rng), [Ok(()), bad(16)], "a direct write");
}
