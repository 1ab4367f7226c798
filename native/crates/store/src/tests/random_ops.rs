//! Compares long random workloads with the model, including folds, checkpoints and clean restarts.

use shoal_types::message::BlockState;
use shoal_types::rng::SeededRng;
use shoal_types::{LayerId, StoreError, StoreOp, StoreReply};

use crate::tests::harness::disk::Disk;
use crate::tests::harness::effort;
use crate::tests::harness::model::{Model, Value, seed_of};
use crate::tests::harness::rig::{Rig, recover};
use crate::tests::harness::snapshot::identify;
use crate::tests::harness::workload::{BLOCKS, Workload, pg_of};

fn run(seed: u64, ops: u64, packs: bool) {
    let mut rng = SeededRng::new(seed);
    let mut rig = match seed % 3 {
        0 => Rig::crowded(120 + seed * 20, &mut rng),
        _ => Rig::fresh(&mut rng),
    };
    let mut workload = Workload::new();
    workload.is_compressible = packs;
    let mut reads = Vec::new();
    for i in 0..ops {
        let op = workload.next(&mut rng);
        rig.submit(op);
        match rng.below(40) {
            0 => rig.store.fold(),
            1 => rig.store.checkpoint(),
            _ => {}
        }
        if packs {
            rig.pack_at_random(&mut rng);
            (0..rng.below(12)).for_each(|_| _ = rig.step(&mut rng));
        }
        if rng.one_in(3) {
            reads.push(PendingRead::new(&mut rig, &mut rng, &workload));
        }
        while rig.outstanding() > rng.below(12) as usize && rig.step(&mut rng) {}
        if i % 50 == 49 {
            rig.settle(&mut rng);
            reads.drain(..).for_each(|read: PendingRead| read.check(&mut rig));
            rig = compare(rig, &mut rng, i % 100 == 99);
        }
    }
}

/// A read that runs concurrently with writes, folds and checkpoints.
struct PendingRead {
    token: u64,
    ops: usize,
    layer: LayerId,
    block: u64,
}

impl PendingRead {
    fn new(rig: &mut Rig, rng: &mut SeededRng, workload: &Workload) -> Self {
        let (layer, _) = workload.layers[rng.below(workload.layers.len() as u64) as usize];
        let block = rng.below(BLOCKS);
        let blocks = (1 + rng.below(20)).min(64 - block % 64) as u32;
        let ops = rig.ops.len();
        let token = rig.submit_read(StoreOp::Read { pg: pg_of(block), layer, block, blocks });
        Self { token, ops, layer, block }
    }

    /// Checks that each block has a value that it held at some point after the read was submitted.
    fn check(self, rig: &mut Rig) {
        let reply =
            rig.replies.remove(&self.token).expect("an idle store has completed every read");
        let moments: Vec<Model> = (self.ops..=rig.ops.len()).map(|n| rig.model_at(n)).collect();
        let StoreReply::Blocks(blocks) = (match reply {
            Err(StoreError::NoLayer) => {
                assert!(moments.iter().any(|m| {
                    m.deleted.contains(&self.layer) || !m.layers.contains_key(&self.layer)
                }));
                return;
            }
            other => other.expect("nothing is damaged"),
        }) else {
            panic!("a read is answered with blocks")
        };
        for (state, block) in blocks.into_iter().zip(self.block..) {
            let now = match state {
                BlockState::Absent => None,
                BlockState::Zero => Some(Value::Zero),
                BlockState::Data { data, .. } => Some(Value::Data(seed_of(&data))),
                BlockState::Lost { .. } | BlockState::Pass => panic!("a read returned {state:?}"),
            };
            let key = (self.layer, block);
            let mut then = moments.iter().map(|m| m.blocks.get(&key).map(|(_, h)| h.value));
            assert!(
                then.any(|value| value.filter(|value| *value != Value::Pass) == now),
                "{key:?} was never {now:?}"
            );
        }
    }
}

/// Checks that the idle store equals the model, optionally after a restart.
fn compare(mut rig: Rig, rng: &mut SeededRng, restart: bool) -> Rig {
    rig.settle(rng);
    let model = rig.model_at(rig.ops.len());
    let mut next = if restart {
        let image = std::mem::replace(
            &mut rig.disk,
            Disk::new(crate::tests::harness::disk::Image::blank(0)),
        );
        let (disk, store) = recover(Disk::new(image.settle()), rng, |_, _| {});
        Rig::new(disk, store.expect("an intact disk").0, model)
    } else {
        let disk = std::mem::replace(
            &mut rig.disk,
            Disk::new(crate::tests::harness::disk::Image::blank(0)),
        );
        let fresh = Rig::fresh(rng).store;
        Rig::new(disk, std::mem::replace(&mut rig.store, fresh), model)
    };
    if let Err(why) = identify(&mut next, &rig, rng) {
        panic!("{why}");
    }
    next.base = rig.model_at(rig.ops.len());
    next
}

#[test]
fn random_runs_agree_with_the_model() {
    for seed in 0..6 * effort() {
        run(seed, 600, false);
    }
}

#[test]
fn random_runs_with_packing_agree_with_the_model() {
    for seed in 0..4 * effort() {
        run(seed, 600, true);
    }
}
