//! Tests that a wipe overwrites all data of the deleted layers, and nothing else.

use std::collections::BTreeSet;

use shoal_types::rng::SeededRng;
use shoal_types::{Body, LayerId, PgEpoch, PgId, StoreOp, Version, VolumeId};

use crate::WipeOrder;
use crate::layout::{CELL_BYTES, LOG_DEVICE_OFFSET};
use crate::mutants::{Mutant, enable};
use crate::tests::harness::disk::{Disk, Image};
use crate::tests::harness::model::Model;
use crate::tests::harness::rig::{Rig, recover};
use crate::tests::harness::workload::data;

const VOLUME: VolumeId = VolumeId(1);
const PG: PgId = PgId::new(1, 0);
const OLD: LayerId = LayerId(1);
const NEW: LayerId = LayerId(1024);
const ORDER: WipeOrder = WipeOrder { volume: VOLUME, root: NEW };

/// Submits a write of blocks that differ from all others, and returns their content.
fn write(rig: &mut Rig, layer: LayerId, block: u64, blocks: u64) -> Vec<Vec<u8>> {
    let sequence = rig.ops.len() as u64 + 1;
    let seeds: Vec<u64> = (0..blocks).map(|at| (sequence << 20) + at).collect();
    let body = data(layer, block, &seeds);
    let Body::Data { data: bytes, .. } = &body else { unreachable!("the workload writes data") };
    let content = bytes.chunks(CELL_BYTES as usize).map(<[u8]>::to_vec).collect();
    rig.submit(StoreOp::Write {
        volume: VOLUME,
        pg: PG,
        layer,
        block,
        version: Version::new(1, sequence),
        stamp: PgEpoch(1),
        watermark: None,
        body,
        origin: Default::default(),
    });
    content
}

/// Writes and overwrites the old layer, through the log and directly. Returns all that was written.
fn fill_old_layer(rig: &mut Rig, rng: &mut SeededRng) -> BTreeSet<Vec<u8>> {
    for layer in [OLD, NEW] {
        rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer });
    }
    let mut secrets = BTreeSet::new();
    for _ in 0..40 {
        let blocks = if rng.one_in(2) { 32 } else { 1 + rng.below(4) };
        secrets.extend(write(rig, OLD, rng.below(4) * 32, blocks));
        rig.settle(rng);
    }
    secrets
}

fn count_in(image: &Image, secrets: &BTreeSet<Vec<u8>>) -> usize {
    let on_log = LOG_DEVICE_OFFSET..LOG_DEVICE_OFFSET + image.log_bytes().unwrap_or(0);
    let offsets = (0..image.bytes()).chain(on_log).step_by(CELL_BYTES as usize);
    offsets.filter(|offset| secrets.contains(&image.read(*offset, CELL_BYTES)[..])).count()
}

fn percent(rig: &mut Rig) -> u8 {
    let percent = rig.store.wipe(&[ORDER])[0].percent;
    rig.drain();
    percent
}

/// Checks that a store which has lost its power has the acknowledged writes.
fn check_recovery(rig: &Rig, rng: &mut SeededRng) -> Result<(), String> {
    let (disk, opened) = recover(Disk::new(rig.disk.power_cut(rng)), rng, |_, _| {});
    let mut other = Rig::new(disk, opened.map_err(|error| error.to_string())?.0, Model::default());
    check_writes(rig, &mut other, rng)
}

/// Checks that `other` has each write to the new layer that `rig` has acknowledged.
fn check_writes(rig: &Rig, other: &mut Rig, rng: &mut SeededRng) -> Result<(), String> {
    for (op, result) in &rig.ops {
        let (&StoreOp::Write { layer: NEW, block, .. }, Some(Ok(()))) = (op, result) else {
            continue;
        };
        let describe = StoreOp::Describe { pg: PG, layer: NEW, block };
        let absent = StoreOp::Describe { pg: PG, layer: NEW, block: 1 << 20 };
        let read = StoreOp::Read { pg: PG, layer: NEW, block, blocks: 32 };
        if other.read(describe, rng) == other.read(absent, rng) || other.read(read, rng).is_err() {
            return Err(format!("the write at block {block} is lost"));
        }
    }
    Ok(())
}

/// Deletes the old layer, and wipes the store under writes to the new one.
fn wipe_under_load(seed: u64) -> Result<(), String> {
    let rng = &mut SeededRng::new(seed);
    let mut rig = if seed.is_multiple_of(2) { Rig::fresh(rng) } else { Rig::with_log(rng) };
    rig.store.cx.budget.discard_rate = if seed.is_multiple_of(3) { u64::MAX } else { 0 };
    let secrets = fill_old_layer(&mut rig, rng);
    rig.settle(rng);
    assert_eq!(percent(&mut rig), 0);
    rig.settle(rng);
    assert_eq!(percent(&mut rig), 0, "the pass waits for the deletion");
    rig.submit(StoreOp::DeleteLayer { layer: OLD });
    rig.disk.lags = true;
    let mut chunk = 0;
    while percent(&mut rig) < 100 {
        if chunk < 40 && rig.outstanding() == 0 && rng.one_in(4) {
            write(&mut rig, NEW, chunk * 32, if rng.one_in(3) { 32 } else { 2 });
            chunk += 1;
        }
        assert!(rig.step(rng), "the pass is stuck");
        if rng.one_in(60) {
            check_recovery(&rig, rng)?;
        }
    }
    let left = count_in(&rig.disk.power_cut(rng), &secrets);
    if left > 0 {
        return Err(format!("{left} blocks of the deleted layer are on the disk"));
    }
    rig.settle(rng);
    check_recovery(&rig, rng).and(rig.owners().map(drop))
}

#[test]
fn a_wipe_leaves_no_deleted_block_and_keeps_all_others() {
    for seed in 0..6 {
        wipe_under_load(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}

#[test]
fn the_mutants_of_a_wipe_are_caught() {
    for mutant in [Mutant::WipeSkipsLog, Mutant::WipedCellsAllocated, Mutant::WipedLogAppended] {
        enable(Some(mutant));
        let is_caught = (0..200).any(|seed| wipe_under_load(seed).is_err());
        enable(None);
        assert!(is_caught, "{mutant:?} was not caught");
    }
}

#[test]
fn a_second_wipe_writes_nothing_to_free_space() {
    let rng = &mut SeededRng::new(1);
    let mut rig = Rig::fresh(rng);
    let secrets = fill_old_layer(&mut rig, rng);
    rig.submit(StoreOp::DeleteLayer { layer: OLD });
    rig.store.fold();
    rig.settle(rng);
    assert!(count_in(&rig.disk.power_cut(rng), &secrets) > 100, "a purge only frees the cells");
    let mut writes = Vec::new();
    for _ in 0..2 {
        let before = rig.disk.writes;
        rig.store.wipe(&[]);
        assert_eq!(percent(&mut rig), 0);
        rig.settle(rng);
        assert_eq!(percent(&mut rig), 100);
        writes.push(rig.disk.writes - before);
    }
    assert!(writes[0] > 10 && writes[1] == 0, "{writes:?}");
}
