//! Corrupts random cells of a disk. The store may fail a read or refuse to open, but must never
//! return wrong data.

use std::collections::BTreeMap;

use shoal_types::StoreError;
use shoal_types::rng::SeededRng;

use crate::tests::harness::disk::{Disk, Image};
use crate::tests::harness::effort;
use crate::tests::harness::model::Model;
use crate::tests::harness::rig::{DISK_BYTES, Rig, recover};
use crate::tests::harness::snapshot::Snapshot;
use crate::tests::harness::workload::Workload;

/// Returns a cleanly closed disk with every kind of structure on it, and the model of its content.
fn prepared(seed: u64) -> (Image, Model) {
    let mut rng = SeededRng::new(seed);
    let mut rig = Rig::fresh(&mut rng);
    let mut workload = Workload::new();
    for i in 0..300 {
        let op = workload.next(&mut rng);
        rig.submit(op);
        if i == 150 {
            rig.store.checkpoint();
        }
        while rig.outstanding() > 3 && rig.step(&mut rng) {}
    }
    rig.settle(&mut rng);
    let model = rig.model_at(rig.ops.len());
    let disk = std::mem::replace(&mut rig.disk, Disk::new(Image::blank(0)));
    (disk.settle(), model)
}

/// Returns the non-zero cells, since corrupting the others tests nothing.
fn used_cells(image: &Image) -> Vec<u64> {
    let cells = 0..DISK_BYTES / 4096;
    cells.filter(|c| image.read(c * 4096, 4096).iter().any(|b| *b != 0)).collect()
}

/// The outcome of opening and reading a corrupted disk.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Refused,
    BadBlock,
    /// The corruption is in an unused cell, or looks like a torn end of the log.
    Undetected,
}

fn open_damaged(image: Image, model: &Model, rng: &mut SeededRng) -> Outcome {
    let (disk, outcome) = recover(Disk::new(image), rng, |_, _| {});
    let Ok((store, _)) = outcome else { return Outcome::Refused };
    let mut rig = Rig::new(disk, store, model.clone());
    match Snapshot::take(&mut rig, model, rng) {
        Err(StoreError::BadBlock { .. }) if !rig.store.damaged_pgs().is_empty() => {
            Outcome::BadBlock
        }
        Err(other) => panic!("{other:?}"),
        Ok(snapshot) if snapshot.has_lost() => Outcome::BadBlock,
        Ok(snapshot) => {
            // Only the last batch may be missing, because it is indistinguishable from a torn one.
            let older = snapshot.blocks.iter().filter(|(key, now)| {
                model.blocks.get(key).is_none_or(|(_, held)| held.value != now.value)
            });
            let lost =
                model.blocks.len() + older.count() - snapshot.blocks.len().min(model.blocks.len());
            assert!(lost <= 64, "{lost} blocks differ from what was written");
            Outcome::Undetected
        }
    }
}

#[test]
fn corruption_never_returns_wrong_data() {
    let mut outcomes: BTreeMap<Outcome, u64> = BTreeMap::new();
    for seed in 0..3 {
        let (image, model) = prepared(seed);
        let used = used_cells(&image);
        let mut rng = SeededRng::new(seed + 77);
        for _ in 0..250 * effort() {
            let mut damaged = image.clone();
            let cell = used[rng.below(used.len() as u64) as usize];
            match rng.below(4) {
                // A lost write.
                0 => damaged.write(cell * 4096, &[0; 4096]),
                // A misdirected write.
                1 => {
                    let other = used[rng.below(used.len() as u64) as usize];
                    damaged.write(cell * 4096, &image.read(other * 4096, 4096));
                }
                _ => damaged.flip(cell * 4096 + rng.below(4096), 1 << rng.below(8)),
            }
            *outcomes.entry(open_damaged(damaged, &model, &mut rng)).or_default() += 1;
        }
    }
    eprintln!("{outcomes:?}");
    assert!(outcomes[&Outcome::Refused] > 0 && outcomes[&Outcome::BadBlock] > 0);
}

/// Recovery must not panic on ranges of random bytes, with or without valid magic numbers.
#[test]
fn recovery_never_panics_on_random_bytes() {
    let (image, _) = prepared(9);
    let used = used_cells(&image);
    let mut rng = SeededRng::new(4);
    for _ in 0..200 * effort() {
        let mut damaged = image.clone();
        for _ in 0..1 + rng.below(20) {
            let cell = used[rng.below(used.len() as u64) as usize];
            let from = rng.below(4096);
            for at in from..(from + 1 + rng.below(64)).min(4096) {
                damaged.flip(cell * 4096 + at, rng.next_u64() as u8);
            }
        }
        let (_, outcome) = recover(Disk::new(damaged), &mut rng, |_, _| {});
        drop(outcome);
    }
}
