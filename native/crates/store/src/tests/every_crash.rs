//! Crash states without dice: every short sequence of acts, a power cut before each answer of the disk,
//! and every way in which what is not stable then is kept, lost or torn.

use shoal_types::message::Body;
use shoal_types::{LayerId, PgEpoch, StoreOp, Version, VolumeId};

use super::crash::Crashes;
use super::disk::Disk;
use super::rig::Rig;
use super::rng::{Rng, effort};
use super::workload::{data, pg_of};
use crate::mutants::{Mutant, enable};

const VOLUME: VolumeId = VolumeId(1);
const LAYER: LayerId = LayerId(101);

#[derive(Clone, Copy, Debug)]
enum Act {
    /// Through the log, over a block that is there and one that is not.
    Write,
    /// So much that it goes to its cells directly.
    LongWrite,
    Discard,
    Fold,
    Checkpoint,
    Delete,
}

const ACTS: [Act; 6] =
    [Act::Write, Act::LongWrite, Act::Discard, Act::Fold, Act::Checkpoint, Act::Delete];

impl Act {
    fn begin(self, rig: &mut Rig) {
        let seq = rig.ops.len() as u64;
        let blocks = |count: u64| (0..count).map(|i| 100 * seq + i).collect::<Vec<_>>();
        let write = |block, body| StoreOp::Write {
            volume: VOLUME,
            pg: pg_of(block),
            layer: LAYER,
            block,
            version: Version::new(1, seq),
            stamp: PgEpoch(1),
            watermark: Some(Version::new(1, seq)),
            body,
        };
        match self {
            Self::Write => rig.submit(write(15, data(LAYER, 15, &blocks(2)))),
            Self::LongWrite => rig.submit(write(0, data(LAYER, 0, &blocks(16)))),
            Self::Discard => rig.submit(write(8, Body::Zero { blocks: 8 })),
            Self::Fold => rig.store.fold(),
            Self::Checkpoint => rig.store.checkpoint(),
            Self::Delete => rig.submit(StoreOp::DeleteLayer { layer: LAYER }),
        }
        rig.drain();
    }
}

/// Has blocks in their cells, and newer ones in its log.
fn prepared(rng: &mut Rng) -> Rig {
    let mut rig = Rig::fresh(rng);
    rig.submit(StoreOp::OpenLayer { volume: VOLUME, layer: LAYER });
    for act in [Act::LongWrite, Act::Fold, Act::Write] {
        act.begin(&mut rig);
        rig.settle(rng);
    }
    rig
}

/// Cuts during the last `together` acts, which begin at once: shorter sequences have those before.
fn cut_everywhere(acts: &[Act], together: usize, parts_max: usize, crashes: &mut Crashes) {
    let (mut rng, mut of_checks) = (Rng::new(1), Rng::new(2));
    let mut rig = prepared(&mut rng);
    let (earlier, last) = acts.split_at(acts.len() - together);
    for act in earlier {
        act.begin(&mut rig);
        rig.settle(&mut rng);
    }
    last.iter().for_each(|act| act.begin(&mut rig));
    loop {
        for image in rig.disk.every_power_cut(parts_max) {
            crashes.check(Disk::new(image), &rig, &mut of_checks, 0);
        }
        if !rig.step(&mut rng) {
            return;
        }
    }
}

/// How many states there were, or the first that is wrong.
fn enumerate(acts_max: u32, parts_max: usize) -> Result<u64, String> {
    let mut crashes = Crashes::default();
    for length in 1..=acts_max {
        for number in 0..ACTS.len().pow(length) {
            let act = |place| ACTS[number / ACTS.len().pow(place) % ACTS.len()];
            let acts: Vec<Act> = (0..length).map(act).collect();
            for together in 1..=acts.len() {
                cut_everywhere(&acts, together, parts_max, &mut crashes);
                if let Some(why) = &crashes.failure {
                    return Err(format!("{acts:?}, the last {together} at once: {why}"));
                }
            }
        }
    }
    Ok(crashes.states)
}

#[test]
fn all_crash_states_of_short_sequences_keep_what_was_acknowledged() {
    let (acts_max, parts_max) = if effort() > 1 { (3, 4) } else { (2, 2) };
    let states = enumerate(acts_max, parts_max).unwrap_or_else(|why| panic!("{why}"));
    eprintln!("{states} crash states");
}

#[test]
fn they_show_bugs_that_are_there() {
    for bug in [
        Mutant::AckEarly,
        Mutant::NoDataCrc,
        Mutant::DirectNotDurable,
        Mutant::NoSyncBeforeSet,
        Mutant::RootBeforePages,
    ] {
        enable(Some(bug));
        let outcome = std::panic::catch_unwind(|| enumerate(2, 3));
        enable(None);
        assert!(!matches!(outcome, Ok(Ok(_))), "{bug:?} goes unnoticed");
    }
}
