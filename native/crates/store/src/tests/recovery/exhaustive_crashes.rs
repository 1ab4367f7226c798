//! Enumerates crash states exhaustively: every short sequence of actions, a power cut before every
//! disk completion, and every combination of kept, lost and torn unstable writes.

use shoal_types::message::Body;
use shoal_types::rng::SeededRng;
use shoal_types::{LayerId, PgEpoch, StoreOp, Version, VolumeId};

use super::random_crashes::Crashes;
use crate::mutants::{Mutant, enable};
use crate::tests::harness::disk::Disk;
use crate::tests::harness::effort;
use crate::tests::harness::model::COMPRESSIBLE;
use crate::tests::harness::rig::Rig;
use crate::tests::harness::workload::{data, pg_of};

const VOLUME: VolumeId = VolumeId(1);
const LAYER: LayerId = LayerId(101);
/// The layer on top of `LAYER`.
const UPPER: LayerId = LayerId(102);

#[derive(Clone, Copy, Debug)]
enum Action {
    /// A write through the log, to one existing and one new block.
    Write,
    /// A write large enough to go directly to cells.
    LongWrite,
    Discard,
    Fold,
    Checkpoint,
    Delete,
    /// A write to the upper layer, over blocks that the lower one partly holds.
    WriteUpper,
    /// One step of a merge: the lower layer gets a block, and the upper one passes it through.
    Merge,
    DeleteUpper,
    WriteSecondUnit,
    Pack,
}

const ACTIONS: [Action; 6] = [
    Action::Write,
    Action::LongWrite,
    Action::Discard,
    Action::Fold,
    Action::Checkpoint,
    Action::Delete,
];

/// The actions on a volume with two layers.
const LAYERED_ACTIONS: [Action; 5] =
    [Action::WriteUpper, Action::Merge, Action::Fold, Action::Checkpoint, Action::DeleteUpper];

/// The actions on a compressed volume. Sequences with `Pack` start with one packed unit and one plain one.
const PACKING_ACTIONS: [Action; 5] =
    [Action::Pack, Action::Write, Action::Discard, Action::Checkpoint, Action::Delete];

impl Action {
    fn begin(self, rig: &mut Rig) {
        let seq = rig.ops.len() as u64;
        let blocks =
            |count: u64| (0..count).map(|i| COMPRESSIBLE + 100 * seq + i).collect::<Vec<_>>();
        let write_to = |layer, block, body| StoreOp::Write {
            volume: VOLUME,
            pg: pg_of(block),
            layer,
            block,
            version: Version::new(1, seq),
            stamp: PgEpoch(1),
            watermark: Some(Version::new(1, seq)),
            body,
            origin: Default::default(),
        };
        let write = |block, body| write_to(LAYER, block, body);
        match self {
            Self::Write => rig.submit(write(15, data(LAYER, 15, &blocks(2)))),
            Self::LongWrite => rig.submit(write(0, data(LAYER, 0, &blocks(16)))),
            Self::Discard => rig.submit(write(8, Body::Zero { blocks: 8 })),
            Self::Fold => rig.store.fold(),
            Self::Checkpoint => rig.store.checkpoint(),
            Self::Delete => rig.submit(StoreOp::DeleteLayer { layer: LAYER }),
            Self::WriteUpper => rig.submit(write_to(UPPER, 16, data(UPPER, 16, &blocks(2)))),
            Self::Merge => {
                rig.submit(write(16, data(LAYER, 16, &blocks(1))));
                let mut pass = write_to(UPPER, 16, Body::Pass { blocks: 1 });
                if let StoreOp::Write { version, .. } = &mut pass {
                    *version = Version::new(1, seq + 1);
                }
                rig.submit(pass);
            }
            Self::DeleteUpper => rig.submit(StoreOp::DeleteLayer { layer: UPPER }),
            Self::WriteSecondUnit => rig.submit(write(16, data(LAYER, 16, &blocks(16)))),
            Self::Pack => rig.store.pack_now(VOLUME),
        }
        rig.drain();
    }
}

/// Returns a store with folded blocks and newer ones in its log.
fn prepared(is_layered: bool, medium: Medium, rng: &mut SeededRng) -> Rig {
    let mut rig = match medium {
        Medium::Plain => Rig::fresh(rng),
        Medium::WithLog => Rig::with_log(rng),
        Medium::Encrypted => Rig::encrypted(rng),
    };
    rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: LAYER });
    let mut actions = vec![Action::LongWrite, Action::Fold, Action::Write];
    if is_layered {
        rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: UPPER });
        actions.insert(1, Action::WriteUpper);
    }
    for action in actions {
        action.begin(&mut rig);
        rig.settle(rng);
    }
    rig
}

/// Packs the first unit of a prepared store, and then writes the second.
fn pack_first_unit(rig: &mut Rig, rng: &mut SeededRng) {
    rig.store.set_compressed([VOLUME].into(), 600_000);
    Action::Pack.begin(rig);
    rig.settle(rng);
    assert!(rig.store.layer_savings(LAYER) > 0, "the unit is packed");
    Action::WriteSecondUnit.begin(rig);
    rig.settle(rng);
}

/// The extent of an enumeration.
#[derive(Clone, Copy)]
struct Depth {
    actions_max: u32,
    /// The most groups of unstable cells whose outcomes are enumerated.
    parts_max: usize,
    medium: Medium,
}

#[derive(Clone, Copy)]
enum Medium {
    Plain,
    /// The store has a log device, which loses its cache independently.
    WithLog,
    /// The rest of a torn cell may decrypt to noise.
    Encrypted,
}

fn depth(medium: Medium) -> Depth {
    let (actions_max, parts_max) = if effort() > 1 { (3, 4) } else { (2, 2) };
    Depth { actions_max, parts_max, medium }
}

/// Cuts power at every point of the last `together` actions, which start concurrently. Shorter
/// sequences cover the earlier actions.
fn cut_everywhere(actions: &[Action], together: usize, depth: Depth, crashes: &mut Crashes) {
    let Depth { parts_max, medium, .. } = depth;
    let (mut rng, mut check_rng) = (SeededRng::new(1), SeededRng::new(2));
    let is_layered = |action: &Action| {
        matches!(action, Action::WriteUpper | Action::Merge | Action::DeleteUpper)
    };
    let mut rig = prepared(actions.iter().any(is_layered), medium, &mut rng);
    if actions.iter().any(|action| matches!(action, Action::Pack)) {
        pack_first_unit(&mut rig, &mut rng);
    }
    let (earlier, last) = actions.split_at(actions.len() - together);
    for action in earlier {
        action.begin(&mut rig);
        rig.settle(&mut rng);
    }
    last.iter().for_each(|action| action.begin(&mut rig));
    loop {
        for image in rig.disk.every_power_cut(parts_max) {
            crashes.check(Disk::new(image), &rig, &mut check_rng, 0);
        }
        if !rig.step(&mut rng) {
            return;
        }
    }
}

/// Returns the number of crash states checked, or a description of the first failure.
fn enumerate(all: &[Action], depth: Depth) -> Result<u64, String> {
    let mut crashes = Crashes::default();
    for length in 1..=depth.actions_max {
        for number in 0..all.len().pow(length) {
            let action = |place| all[number / all.len().pow(place) % all.len()];
            let actions: Vec<Action> = (0..length).map(action).collect();
            for together in 1..=actions.len() {
                cut_everywhere(&actions, together, depth, &mut crashes);
                if let Some(why) = &crashes.failure {
                    return Err(format!("{actions:?}, the last {together} at once: {why}"));
                }
            }
        }
    }
    Ok(crashes.states)
}

#[test]
fn all_crash_states_of_short_sequences_keep_acknowledged_writes() {
    let states = enumerate(&ACTIONS, depth(Medium::Plain)).unwrap_or_else(|why| panic!("{why}"));
    eprintln!("{states} crash states");
}

#[test]
fn all_crash_states_of_two_devices_keep_acknowledged_writes() {
    let states = enumerate(&ACTIONS, depth(Medium::WithLog)).unwrap_or_else(|why| panic!("{why}"));
    eprintln!("{states} crash states");
}

#[test]
fn all_crash_states_of_two_layers_resolve_to_acknowledged_writes() {
    let states =
        enumerate(&LAYERED_ACTIONS, depth(Medium::Plain)).unwrap_or_else(|why| panic!("{why}"));
    eprintln!("{states} crash states");
}

#[test]
fn all_crash_states_of_packing_keep_acknowledged_writes() {
    let states =
        enumerate(&PACKING_ACTIONS, depth(Medium::Plain)).unwrap_or_else(|why| panic!("{why}"));
    eprintln!("{states} crash states");
}

#[test]
fn all_crash_states_of_an_encrypted_disk_keep_acknowledged_writes() {
    let actions: &[Action] = if effort() > 1 {
        &[Action::Pack, Action::Write, Action::LongWrite, Action::Fold, Action::Checkpoint]
    } else {
        &[Action::Pack, Action::Write, Action::Checkpoint]
    };
    let states = enumerate(actions, depth(Medium::Encrypted)).unwrap_or_else(|why| panic!("{why}"));
    eprintln!("{states} crash states");
}

/// Packs while the disk discards whatever becomes free, and cuts power at every point.
fn pack_with_discards() -> Option<String> {
    let mut crashes = Crashes::default();
    for seed in 0..8 {
        let mut rng = SeededRng::new(seed);
        let mut rig = Rig::fresh(&mut rng);
        rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: LAYER });
        Action::LongWrite.begin(&mut rig);
        rig.settle(&mut rng);
        rig.store.cx.budget.discard_rate = u64::MAX;
        rig.store.set_compressed([VOLUME].into(), 600_000);
        Action::Pack.begin(&mut rig);
        while rig.step(&mut rng) {
            for image in rig.disk.every_power_cut(1) {
                crashes.check(Disk::new(image), &rig, &mut rng, 0);
            }
        }
    }
    crashes.failure
}

#[test]
fn packed_cells_are_discarded_only_when_their_entry_is_durable() {
    assert_eq!(pack_with_discards(), None);
    enable(Some(Mutant::PackFreesBeforeDurable));
    let failure = pack_with_discards();
    enable(None);
    assert!(failure.is_some(), "the mutant was not caught");
}

#[test]
fn enumeration_catches_pieces_that_are_not_synced() {
    enable(Some(Mutant::PackNotSynced));
    let outcome = enumerate(&[Action::Pack], depth(Medium::Plain));
    enable(None);
    assert!(outcome.is_err());
}

#[test]
fn enumeration_catches_mutants() {
    for mutant in [
        Mutant::AckEarly,
        Mutant::NoDataCrc,
        Mutant::DirectNotDurable,
        Mutant::NoSyncBeforeSet,
        Mutant::RootBeforePages,
    ] {
        enable(Some(mutant));
        let depth = Depth { actions_max: 2, parts_max: 3, medium: Medium::Plain };
        let outcome = std::panic::catch_unwind(|| enumerate(&ACTIONS, depth));
        enable(None);
        assert!(!matches!(outcome, Ok(Ok(_))), "{mutant:?} was not caught");
    }
}
