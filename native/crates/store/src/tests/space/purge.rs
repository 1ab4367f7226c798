//! Tests that purges and checkpoints free space in small steps, that folds interleave with a purge,
//! and that a closing store abandons long jobs.

use shoal_types::message::Body;
use shoal_types::rng::SeededRng;
use shoal_types::{
    HeadEpoch, LayerId, LayerSet, PgEpoch, PgId, Presence, StoreOp, StoreReply, Version, VolumeId,
};

use crate::background::purge::STEP_ENTRIES;
use crate::index::entry::{HEAD_BYTES, PIECE_BYTES};
use crate::tests::harness::disk::Disk;
use crate::tests::harness::model::Model;
use crate::tests::harness::rig::{Rig, formatted, recover};
use crate::tests::harness::workload::data;

const VOLUME: VolumeId = VolumeId(1);
const LAYER: LayerId = LayerId(10);
const PG: PgId = PgId::new(1, 0);
const CHUNKS: u64 = 10_000;

fn filled(rng: &mut SeededRng) -> Rig {
    let (disk, store) = recover(Disk::new(formatted(64 << 20)), rng, |_, _| {});
    let mut rig = Rig::new(disk, store.expect("a fresh store").0, Model::default());
    rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: LAYER });
    for chunk in 0..CHUNKS {
        write(&mut rig, LAYER, chunk * 32, chunk + 1);
        if chunk % 500 == 0 {
            rig.settle(rng);
        }
    }
    rig.settle(rng);
    rig.store.fold();
    rig.settle(rng);
    assert_eq!(entries(&rig), CHUNKS as usize);
    rig
}

fn write(rig: &mut Rig, layer: LayerId, block: u64, seq: u64) {
    let volume = VOLUME;
    let pg = PG;
    let stamp = PgEpoch(1);
    let version = Version::new(1, seq);
    let watermark = None;
    let body = Body::Zero { blocks: 1 };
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
}

/// Returns the number of entries, which must all have one piece and no group.
fn entries(rig: &Rig) -> usize {
    rig.store.cx.state.index.entry_bytes() as usize / (HEAD_BYTES + PIECE_BYTES)
}

/// Runs a purge to its end, one disk completion at a time, and checks the size of each step.
fn purge(rig: &mut Rig, rng: &mut SeededRng, mut at_step: impl FnMut(&mut Rig)) {
    let mut left = entries(rig);
    while rig.step(rng) {
        let now = entries(rig);
        assert!(left <= now + STEP_ENTRIES, "{} entries in one step", left - now);
        left = now;
        at_step(rig);
    }
    assert!(rig.store.is_idle());
}

#[test]
fn layer_is_purged_in_small_steps() {
    let mut rng = SeededRng::new(1);
    let mut rig = filled(&mut rng);
    rig.submit(StoreOp::DeleteLayer { layer: LAYER });
    purge(&mut rig, &mut rng, |_| {});
    assert_eq!(entries(&rig), 0);
}

#[test]
fn pg_is_purged_in_small_steps() {
    let mut rng = SeededRng::new(2);
    let mut rig = filled(&mut rng);
    rig.submit(StoreOp::DropPg { pg: PG });
    purge(&mut rig, &mut rng, |_| {});
    assert_eq!(entries(&rig), 0);
}

/// While a disk is offline the cluster cannot forget deleted volumes, so the other stores must
/// remember them without filling their tables.
#[test]
fn deleted_volume_leaves_only_small_rows() {
    let volumes = 40;
    let pgs = 64;
    let mut rng = SeededRng::new(10);
    let mut rig = Rig::fresh(&mut rng);
    for i in 0..volumes {
        let volume = VolumeId(100 + i);
        let layer = LayerId(100 + i);
        rig.submit(StoreOp::OpenLayer { volume, layer });
        for pg_index in 0..pgs {
            let pg = PgId::new(1, pg_index);
            let stamp = PgEpoch(1);
            let block = u64::from(pg_index) * 1024;
            let version = Version::new(3, block + 1);
            let body = data(layer, block, &[i]);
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
        }
        rig.submit(StoreOp::DeleteLayer { layer });
        rig.settle(&mut rng);
        if i % 16 == 15 {
            rig = restarted(rig, &mut rng);
            rig.settle(&mut rng);
        }
        assert!(rig.store.watermarks().is_empty(), "of {volume}");
    }
    rig.store.fold();
    rig.settle(&mut rng);
    let mut rig = restarted(rig, &mut rng);
    let limit = 60 * volumes + 20 * u64::from(pgs);
    let bytes = rig.store.cx.state.tables.bytes();
    assert!(bytes < limit, "{bytes} of {limit} bytes after replay");
    assert_eq!(rig.store.layers().len() as u64, volumes, "late writes are refused");
    assert_eq!(rig.store.head_epoch(VolumeId(100)), HeadEpoch(3), "and so are old heads");
    rig.submit(StoreOp::ForgetLayer { layer: LayerId(100) });
    rig.settle(&mut rng);
    assert_eq!(rig.store.layers().len() as u64, volumes - 1);
}

/// After a cluster recovery, a member forgets a layer and opens it again at once.
#[test]
fn a_forgotten_layer_reopens_empty_wherever_the_power_fails() {
    let upper = LayerId(11);
    let held = |rig: &mut Rig, rng: &mut SeededRng| {
        let layers = LayerSet::single(upper);
        let op = StoreOp::Resolve { volume: VOLUME, pg: PG, layers, block: 0, blocks: 2 };
        let Ok(StoreReply::Resolved(found)) = rig.read(op, rng) else { panic!("not resolved") };
        found.iter().map(|(_, presence)| *presence != Presence::Absent).collect::<Vec<_>>()
    };
    for steps in 0.. {
        let mut rng = SeededRng::new(steps);
        let mut rig = Rig::fresh(&mut rng);
        rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: LAYER });
        rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: upper });
        write(&mut rig, upper, 0, 1);
        rig.settle(&mut rng);
        rig.store.fold();
        rig.settle(&mut rng);

        rig.submit(StoreOp::ForgetLayer { layer: upper });
        rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: upper });
        write(&mut rig, upper, 1, 2);
        let is_finished = !(0..steps).all(|_| rig.step(&mut rng));
        let is_acknowledged = rig.outstanding() == 0;
        for _ in 0..2 {
            rig = restarted(rig, &mut rng);
            let found = held(&mut rig, &mut rng);
            assert!(found == [false, true] || !is_acknowledged && !found[1], "{steps}: {found:?}");
            rig.store.fold();
            rig.settle(&mut rng);
        }
        if is_finished {
            assert_eq!(rig.store.cx.state.tables.deleted_layers().count(), 0);
            assert!(is_acknowledged && entries(&rig) == 1);
            break;
        }
    }
}

fn restarted(rig: Rig, rng: &mut SeededRng) -> Rig {
    let (disk, store) = recover(Disk::new(rig.disk.power_cut(rng)), rng, |_, _| {});
    Rig::new(disk, store.expect("an intact disk").0, Model::default())
}

/// The store must yield between steps even if no disk command is in flight.
#[test]
fn purge_yields_on_an_idle_disk() {
    let mut rng = SeededRng::new(9);
    let mut rig = filled(&mut rng);
    let small = LayerId(11);
    rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: small });
    rig.submit(StoreOp::DeleteLayer { layer: small });
    rig.settle(&mut rng);
    let steps = CHUNKS / STEP_ENTRIES as u64;
    assert!(rig.yields >= steps, "{} of {steps}", rig.yields);
}

/// Otherwise the log would fill up, and writes would wait for the end of the purge.
#[test]
fn fold_interleaves_with_a_purge() {
    let mut rng = SeededRng::new(3);
    let mut rig = filled(&mut rng);
    let other = LayerId(11);
    rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: other });
    rig.submit(StoreOp::DeleteLayer { layer: LAYER });
    let mut seq = CHUNKS;
    let folds = rig.store.stats().folds;
    let mut left = 0;
    purge(&mut rig, &mut rng, |rig| {
        if rig.store.stats().folds == folds && rig.outstanding() == 0 {
            seq += 1;
            write(rig, other, seq * 32, seq);
            rig.store.fold();
            left = entries(rig);
        }
    });
    assert!(left > CHUNKS as usize / 2, "{left} were left when the fold ended");
    rig.store.fold();
    rig.settle(&mut rng);
    assert_eq!(entries(&rig) as u64, seq - CHUNKS);
}

/// A purge scans the whole index even if it finds almost nothing.
#[test]
fn fold_interleaves_with_a_purge_that_finds_little() {
    let mut rng = SeededRng::new(5);
    let mut rig = filled(&mut rng);
    let small = LayerId(11);
    rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: small });
    write(&mut rig, small, 0, CHUNKS + 1);
    rig.settle(&mut rng);
    rig.store.fold();
    rig.settle(&mut rng);
    write(&mut rig, LAYER, 0, CHUNKS + 2);
    rig.settle(&mut rng);
    rig.submit(StoreOp::DeleteLayer { layer: small });
    rig.store.fold();
    let mut between = false;
    purge(&mut rig, &mut rng, |rig| {
        let background = &rig.store.background;
        between |= background.fold_scope().is_some() && background.purge_is_pending();
    });
    assert!(between, "the fold waited for the end of the purge");
    assert_eq!(entries(&rig), CHUNKS as usize);
}

/// Closing does not wait for a purge; the next start resumes it.
#[test]
fn close_abandons_a_purge() {
    let mut rng = SeededRng::new(6);
    let mut rig = filled(&mut rng);
    let other = LayerId(11);
    rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: other });
    write(&mut rig, other, 0, CHUNKS + 1);
    rig.submit(StoreOp::DeleteLayer { layer: LAYER });
    while entries(&rig) > CHUNKS as usize - 100 {
        assert!(rig.step(&mut rng));
    }
    let left = entries(&rig);
    let folds = rig.store.stats().folds;
    rig.store.close();
    let mut completions = 0;
    while rig.step(&mut rng) {
        completions += 1;
    }
    assert!(rig.store.is_idle());
    assert!(completions < 30, "{completions} completions until idle");
    assert_eq!(rig.store.stats().folds, folds + 1, "the log was folded");
    assert!(entries(&rig) + STEP_ENTRIES > left, "{left} entries became {}", entries(&rig));
    let cut = Disk::new(rig.disk.power_cut(&mut rng));
    let (disk, store) = recover(cut, &mut rng, |_, _| {});
    let mut rig = Rig::new(disk, store.expect("an intact disk").0, Model::default());
    assert!(entries(&rig) > CHUNKS as usize / 2, "the start itself frees nothing");
    rig.settle(&mut rng);
    assert_eq!(entries(&rig), 1, "only the other layer's entry is left");
}

/// Either job may take minutes on a slow disk.
#[test]
fn close_abandons_a_checkpoint_and_a_slow_fold() {
    for folds in [false, true] {
        // With this seed the job is still running when the last write completes.
        let mut rng = SeededRng::new(2);
        let mut rig = filled(&mut rng);
        (0..CHUNKS).for_each(|chunk| write(&mut rig, LAYER, chunk * 32 + 1, CHUNKS + 1 + chunk));
        if folds {
            rig.store.close()
        } else {
            rig.store.checkpoint()
        }
        let is_running = |Rig { store, .. }: &Rig| {
            if folds {
                store.background.fold_scope().is_some()
            } else {
                store.background.checkpoints.is_running()
            }
        };
        while !is_running(&rig) || rig.outstanding() > 0 {
            if !folds && !is_running(&rig) {
                rig.store.checkpoint();
            }
            assert!(rig.step(&mut rng));
        }
        if folds {
            assert!(!rig.store.is_idle(), "a fold is running");
            let due = rig.store.next_deadline().expect("the fold has a deadline");
            rig.store.tick(due);
        } else {
            rig.store.close();
        }
        while rig.step(&mut rng) {}
        assert!(rig.store.is_idle());
        assert!(is_running(&rig), "the job was abandoned");
        let cut = Disk::new(rig.disk.power_cut(&mut rng));
        let (disk, store) = recover(cut, &mut rng, |_, _| {});
        let mut rig = Rig::new(disk, store.expect("an intact disk").0, Model::default());
        rig.settle(&mut rng);
        assert_eq!(rig.entries().len(), CHUNKS as usize);
    }
}

/// One read is kept in flight throughout, so that the store yields after each slice.
#[test]
fn checkpoint_frees_old_pages_in_small_steps() {
    let mut rng = SeededRng::new(4);
    let mut rig = filled(&mut rng);
    rig.store.set_budget(crate::Budget { memory_bytes: 64 << 20, ..rig.store.cx.budget });
    rig.store.checkpoint();
    let volume = VOLUME;
    let pg = PG;
    let layer = LAYER;
    let block = CHUNKS * 32;
    let version = Version::new(1, CHUNKS + 1);
    let stamp = PgEpoch(1);
    let watermark = None;
    let body = data(LAYER, block, &[1]);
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
    rig.settle(&mut rng);
    for chunk in (0..CHUNKS).step_by(50) {
        write(&mut rig, LAYER, chunk * 32, CHUNKS + 2 + chunk);
    }
    rig.settle(&mut rng);
    rig.store.fold();
    rig.settle(&mut rng);
    rig.disk.stalled_cell = rig.cell_of(PG, LAYER, block);
    rig.submit_read(StoreOp::Read { pg, layer, block, blocks: 1 });
    let before = rig.store.stats().checkpoints;
    let pages = rig.store.cx.state.index.page_count();
    rig.store.checkpoint();
    let mut free = rig.store.cx.state.space.free();
    let mut steps = 0;
    while rig.store.stats().checkpoints == before {
        if !rig.step(&mut rng) {
            rig.drain();
        }
        let now = rig.store.cx.state.space.free();
        assert!(now <= free + 4, "{} images were freed at once", now - free);
        steps += u64::from(now > free);
        free = now;
    }
    assert!(steps > 4, "{steps} steps for {pages} pages");
}
