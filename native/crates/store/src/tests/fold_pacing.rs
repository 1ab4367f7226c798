//! Tests that a fold spreads its writes over the batches of a busy client.

use std::collections::VecDeque;

use shoal_types::rng::SeededRng;
use shoal_types::{LayerId, PgEpoch, PgId, StoreOp, Version, VolumeId};

use crate::tests::harness::disk::Disk;
use crate::tests::harness::model::Model;
use crate::tests::harness::rig::{Rig, formatted, recover};
use crate::tests::harness::workload::data;
use crate::{Budget, DiskIo, IoKind, Output};

const BATCH_OPS: u64 = 4;

/// The disk completes a fold's writes at once, and a batch only when nothing else is left. An unpaced
/// fold would therefore issue all of its writes during one batch.
#[test]
fn each_batch_carries_a_small_share_and_no_write_waits_for_memory() {
    let (volume, layer, pg, stamp) = (VolumeId(1), LayerId(10), PgId::new(1, 0), PgEpoch(1));
    let mut rng = SeededRng::new(1);
    let (disk, store) = recover(Disk::new(formatted(64 << 20)), &mut rng, |_, _| {});
    let mut rig = Rig::new(disk, store.expect("a fresh store").0, Model::default());
    rig.submit(StoreOp::OpenLayer { volume, layer });
    rig.settle(&mut rng);
    let store = &mut rig.store;
    store.set_budget(Budget { dirty_bytes: 320 << 10, ..Budget::default() });
    let (mut seq, mut batch, mut most) = (0, None, 0);
    for _ in 0..200 {
        for _ in 0..BATCH_OPS {
            seq += 1;
            // One block per chunk, so that no two writes of a fold are merged.
            let (block, version) = (seq % 97 * 32 + 1, Version::new(1, seq));
            let (watermark, body) = (Some(Version::new(1, seq - 1)), data(layer, block, &[seq]));
            store.submit(
                seq,
                StoreOp::Write { volume, pg, layer, block, version, stamp, watermark, body },
            );
        }
        let (mut ready, mut folded): (VecDeque<_>, _) =
            (batch.take().into_iter().flatten().collect(), 0);
        let log = store.layout.data_log;
        let commits = store.stats().commits;
        loop {
            // A test build plans only two blocks per poll.
            for output in (0..100).filter_map(|_| store.poll()) {
                let Output::Io(DiskIo { id, kind }) = output else { continue };
                match kind {
                    IoKind::Write { offset, .. }
                        if (log.first..log.end()).contains(&(offset / 4096)) =>
                    {
                        batch.get_or_insert_with(Vec::new).push(id);
                    }
                    _ => ready.push_back(id),
                }
                folded += u64::from(matches!(kind, IoKind::Write { durable: false, .. }));
            }
            let Some(id) = ready.pop_front() else { break };
            store.on_io(id, Ok(None));
        }
        assert_eq!((store.stats().commits, store.stats().queued_ops), (commits + 1, 0));
        most = most.max(folded);
    }
    assert!(store.stats().folds > 5, "{:?}", store.stats());
    assert!(most <= 4 * BATCH_OPS, "{most} writes of a fold during one batch");
}
