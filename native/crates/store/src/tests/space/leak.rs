//! Checks for leaks after random ops and power cuts: every used cell has exactly one owner, and an
//! idle store holds as many blocks as the model.

use std::collections::BTreeMap;

use shoal_types::rng::SeededRng;
use shoal_types::{LayerId, PgId, Raise, StoreOp, Version, VolumeId};

use crate::state::dirty::Content;
use crate::tests::harness::disk::{Disk, Image};
use crate::tests::harness::effort;
use crate::tests::harness::model::{Model, Value};
use crate::tests::harness::rig::{DISK_BYTES, Rig, recover};
use crate::tests::harness::snapshot::identify;
use crate::tests::harness::workload::Workload;

/// Maps each used cell to its kind of owner. Fails if a cell has two owners or none.
pub fn owners(rig: &Rig) -> Result<BTreeMap<u64, &'static str>, String> {
    let state = &rig.store.state;
    let entries = state.index.pgs().flat_map(|pg| state.index.pages_of(pg));
    let data = entries.flat_map(|page| page.entries()).flat_map(|e| e.cells().collect::<Vec<_>>());
    let pages = state.index.all().filter_map(|(_, page)| page.stored.map(|(cell, _)| cell));
    let crcs = state.crcs.pages().map(|(_, (cell, _))| cell);
    let dirty = state.dirty.chunks().flat_map(|(_, chunk)| chunk.iter());
    let direct = dirty.filter_map(|(_, block)| match block.content {
        Content::Direct { cell, .. } => Some(cell),
        _ => None,
    });
    let all = data.map(|cell| (cell, "data"));
    let all = all.chain(pages.map(|cell| (cell, "index page")));
    let all = all.chain(crcs.map(|cell| (cell, "checksum page")));
    let all = all.chain(state.index.retired.iter().map(|cell| (*cell, "retired page")));
    let mut owners = BTreeMap::new();
    for (cell, what) in all.chain(direct.map(|cell| (cell, "direct write"))) {
        if let Some(other) = owners.insert(cell, what) {
            return Err(format!("cell {cell} is a {what} and a {other}"));
        }
    }
    let used = rig.store.layout.cells.cells - state.space.free();
    let owned = owners.len() as u64 + state.space.quarantined();
    if used != owned {
        return Err(format!("{used} cells are used, but {owned} have an owner"));
    }
    Ok(owners)
}

/// Folds and checkpoints, then checks that only pages, the model's data and `filler` blocks use
/// cells.
fn check_fully_folded(rig: &mut Rig, model: &Model, filler: u64, rng: &mut SeededRng) {
    for _ in 0..2 {
        rig.store.fold();
        rig.settle(rng);
        rig.store.checkpoint();
        rig.settle(rng);
    }
    let owners = owners(rig).unwrap_or_else(|why| panic!("{why}"));
    let count = |what: &str| owners.values().filter(|of| **of == what).count() as u64;
    let is_data =
        |held: &&crate::tests::harness::model::ModelBlock| matches!(held.value, Value::Data(_));
    let blocks = model.blocks.values().map(|(_, held)| held).filter(is_data).count() as u64;
    assert_eq!(count("data"), blocks + filler, "blocks of data");
    assert_eq!(rig.store.stats().blocks_stored, blocks + filler, "blocks in the statistics");
    assert_eq!((count("direct write"), count("retired page")), (0, 0), "everything is folded");
    assert_eq!(rig.store.state.space.quarantined(), 0, "no cell is quarantined");
    assert_eq!(rig.store.state.dirty.blocks(), 0);
}

fn run(seed: u64, steps: u64) {
    let mut rng = SeededRng::new(seed + 7_000);
    let mut rig = match seed % 3 {
        0 => Rig::fresh(&mut rng),
        kind => Rig::crowded(150 * kind, &mut rng),
    };
    let filler = rig.store.stats().blocks_stored + rig.store.state.dirty.blocks();
    let mut workload = Workload::new();
    for i in 0..steps {
        if rig.outstanding() < 8 {
            let op = workload.next(&mut rng);
            rig.submit(op);
        }
        match rng.below(40) {
            0 => rig.store.fold(),
            1 => rig.store.checkpoint(),
            _ => {}
        }
        for _ in 0..rng.below(4) {
            rig.step(&mut rng);
        }
        if i % 150 == 149 {
            rig = cut(rig, &mut rng);
        }
    }
    rig.settle(&mut rng);
    owners(&rig).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    let model = rig.model_at(rig.ops.len());
    check_fully_folded(&mut rig, &model, filler, &mut rng);
}

/// Cuts power, recovers, and checks that every used cell has an owner.
fn cut(mut before: Rig, rng: &mut SeededRng) -> Rig {
    let disk = std::mem::replace(&mut before.disk, Disk::new(Image::blank(DISK_BYTES)));
    let (disk, store) = recover(Disk::new(disk.power_cut(rng)), rng, |_, _| {});
    let mut rig = Rig::new(disk, store.expect("a disk that lost power").0, Model::default());
    owners(&rig).unwrap_or_else(|why| panic!("after a start: {why}"));
    rig.base = identify(&mut rig, &before, rng).unwrap_or_else(|why| panic!("{why}"));
    rig
}

#[test]
fn no_cell_is_ever_leaked() {
    for seed in 0..20 * effort() {
        run(seed, 600);
    }
}

/// Checks that `owners` detects a leak.
#[test]
fn leaked_cell_is_detected() {
    let mut rng = SeededRng::new(1);
    let mut rig = Rig::fresh(&mut rng);
    assert!(owners(&rig).is_ok());
    rig.store.state.space.allocate(1).expect("an empty disk");
    assert!(owners(&rig).is_err());
}

/// Regression test: replay used to restore the rows of a forgotten volume permanently.
#[test]
fn replay_does_not_restore_rows_of_a_forgotten_volume() {
    let (volume, layer, pg) = (VolumeId(1), LayerId(10), PgId::new(1, 0));
    let mut rng = SeededRng::new(1);
    let mut rig = Rig::fresh(&mut rng);
    rig.submit(StoreOp::OpenLayer { volume, layer });
    rig.settle(&mut rng);
    rig.store.fold();
    rig.settle(&mut rng);
    let version = Version::new(1, 1);
    rig.submit(StoreOp::Raise(Raise {
        volumes: vec![(volume, version.head_epoch)],
        watermarks: vec![(volume, pg, version)],
        ..Raise::default()
    }));
    rig.submit(StoreOp::ForgetLayer { layer });
    rig.settle(&mut rng);
    rig.store.checkpoint();
    rig.settle(&mut rng);
    let (_, store) = recover(Disk::new(rig.disk.power_cut(&mut rng)), &mut rng, |_, _| {});
    let store = store.expect("intact").0;
    assert_eq!((store.volumes(), store.watermarks()), (vec![], vec![]));
}
