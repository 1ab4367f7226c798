//! Checks reads that the caller executes itself, while writes, folds and checkpoints continue.

use shoal_types::rng::SeededRng;
use shoal_types::{BlockState, LayerId, LayerSet, VolumeId};

use crate::ReadPlan;
use crate::mutants::{Mutant, enable};
use crate::tests::harness::effort;
use crate::tests::harness::model::{Model, Value, seed_of};
use crate::tests::harness::rig::Rig;
use crate::tests::harness::workload::{BLOCKS, Workload, pg_of};

#[derive(Debug, Default)]
struct Outcomes {
    from_memory: u32,
    from_disk: u32,
    /// Those of them that also read their checksums.
    with_page: u32,
    /// Reads through several layers that none of them holds, as those of a new clone.
    absent_in_chain: u32,
    /// Reads whose cells had changed, and which the caller would repeat.
    stale: u32,
    wrong: u32,
}

/// A plan, and the acknowledged values of its blocks when it was made.
type Planned = (ReadPlan, Vec<Option<Value>>);

fn plan(rig: &mut Rig, durable: &Model, layer: LayerId, rng: &mut SeededRng) -> Option<Planned> {
    let block = rng.below(BLOCKS);
    let blocks = (1 + rng.below(3)).min(64 - block % 64);
    let plan = rig.store.plan_read(pg_of(block), layer, block, blocks as u32)?;
    let value = |block| durable.blocks.get(&(layer, block)).map(|(_, held)| held.value);
    let visible = |block| value(block).filter(|value| *value != Value::Pass);
    Some((plan, (block..block + blocks).map(visible).collect()))
}

/// Plans a read through the layers of a volume, except for one at times. The store must be idle,
/// because a lookup of layers does not wait for the ops in its queue.
fn plan_chain(
    rig: &Rig,
    durable: &Model,
    volume: VolumeId,
    rng: &mut SeededRng,
) -> Option<Planned> {
    let own = durable.layers.iter().filter(|(_, of)| **of == volume);
    let layers = LayerSet::select(own.map(|(layer, _)| (*layer, !rng.one_in(4))));
    let block = rng.below(BLOCKS);
    let blocks = (1 + rng.below(3)).min(64 - block % 64);
    let (layer, plan) =
        rig.store.plan_chain_read((volume, pg_of(block)), &layers, block, blocks as u32)?;
    let visible = |block| {
        let own = durable.layers.iter().rev().filter(|(_, of)| **of == volume);
        let selected = own.map(|(layer, _)| *layer).filter(|layer| layers.contains(*layer));
        let mut held = selected.filter_map(|at| Some((at, durable.blocks.get(&(at, block))?.1)));
        let highest = held.find(|(_, held)| held.value != Value::Pass);
        assert_eq!(layer, highest.map_or(LayerId(0), |(layer, _)| layer), "block {block}");
        highest.map(|(_, held)| held.value)
    };
    Some((plan, (block..block + blocks).map(visible).collect()))
}

fn execute(rig: &mut Rig, (plan, expected): Planned, outcomes: &mut Outcomes) {
    let (blocks, count) = match plan {
        ReadPlan::InMemory(blocks) => (Some(blocks), &mut outcomes.from_memory),
        ReadPlan::OnDisk(cells) => {
            let page = cells.page_offset().map(|at| rig.disk.read(at, 4096)).unwrap_or_default();
            let blocks = cells.verify(rig.disk.read(cells.offset(), cells.bytes() as u64), &page);
            if blocks.is_some() && !page.is_empty() {
                outcomes.with_page += 1;
                rig.store.cache_checksums(&cells, &page);
            }
            (blocks, &mut outcomes.from_disk)
        }
    };
    let Some(blocks) = blocks else { return outcomes.stale += 1 };
    *count += 1;
    let value = |state| match state {
        BlockState::Absent => None,
        BlockState::Zero => Some(Value::Zero),
        BlockState::Data { data, .. } => Some(Value::Data(seed_of(&data))),
        BlockState::Lost { .. } | BlockState::Pass => panic!("a read returned {state:?}"),
    };
    outcomes.wrong += u32::from(!blocks.into_iter().map(value).eq(expected));
}

fn run(seed: u64, outcomes: &mut Outcomes) {
    let mut rng = SeededRng::new(seed);
    let mut rig = Rig::fresh(&mut rng);
    let mut workload = Workload::new();
    let mut planned: Vec<Planned> = Vec::new();
    for _ in 0..200 {
        rig.submit(workload.next(&mut rng));
        match rng.below(12) {
            0 | 1 => rig.store.fold(),
            2 => rig.store.checkpoint(),
            _ => {}
        }
        let durable = rig.model_at(rig.prefix().0);
        for _ in 0..20 {
            let (layer, _) = workload.layers[rng.below(workload.layers.len() as u64) as usize];
            planned.extend(plan(&mut rig, &durable, layer, &mut rng));
        }
        while rig.outstanding() > rng.below(4) as usize && rig.step(&mut rng) {}
        if rng.one_in(10) {
            rig.settle(&mut rng);
            let durable = rig.model_at(rig.prefix().0);
            for &(_, volume) in workload.layers.iter().cycle().take(40) {
                let Some(read) = plan_chain(&rig, &durable, volume, &mut rng) else { continue };
                outcomes.absent_in_chain += u32::from(read.1[0].is_none());
                planned.push(read);
            }
        }
        for read in planned.extract_if(.., |_| rng.one_in(20)) {
            execute(&mut rig, read, outcomes);
        }
    }
}

#[test]
fn a_planned_read_returns_the_acknowledged_data_or_fails_its_checksum() {
    let mut outcomes = Outcomes::default();
    (0..3 * effort()).for_each(|seed| run(seed, &mut outcomes));
    assert_eq!(outcomes.wrong, 0, "{outcomes:?}");
    assert!(
        outcomes
            .from_memory
            .min(outcomes.from_disk - outcomes.with_page)
            .min(outcomes.with_page)
            .min(outcomes.absent_in_chain)
            .min(outcomes.stale)
            > 0,
        "{outcomes:?}"
    );
}

#[test]
fn catches_a_planned_read_of_data_that_is_not_durable() {
    let mut outcomes = Outcomes::default();
    enable(Some(Mutant::PlannedReadOvertakes));
    run(0, &mut outcomes);
    enable(None);
    assert!(outcomes.wrong > 0, "{outcomes:?}");
}
