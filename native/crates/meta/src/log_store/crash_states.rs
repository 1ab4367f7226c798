//! Enumerates the crash states of the Raft log. Every combination of short workloads is interrupted
//! at every directory operation, and unsynced data then survives in each of a bounded set of
//! patterns. Each resulting directory is opened and compared with the model.

use shoal_state::{ClusterState, fixture};
use shoal_types::PeerId;
use shoal_types::rng::SeededRng;

use super::tests::{FIXED_SEED, Run, Step};
use super::{DirLog, LogStore, MemDir};
use crate::raft::{bootstrap, bootstrap_recovered};

/// The unit in which the unsynced part of a file survives or is lost.
const SECTOR_BYTES: usize = 512;
/// The number of patterns of surviving sectors that are tried for each length.
const SHAPES: u64 = 6;
/// An upper bound on the directory operations of one step.
const OPERATIONS_MAX: u64 = 16;

/// Returns the multiplier `SHOAL_STORE_EFFORT`, which also scales the store's crash tests.
fn effort() -> u64 {
    std::env::var("SHOAL_STORE_EFFORT").ok().and_then(|v| v.parse().ok()).unwrap_or(1)
}

/// Simulates a torn append. The file keeps `length` bytes, and unsynced sectors for which
/// `survives` is false read as zeros, as in a file that was only extended.
fn tear(bytes: &mut Vec<u8>, synced: usize, length: usize, survives: impl Fn(usize) -> bool) {
    bytes.truncate(length.max(synced));
    for (sector, added) in bytes[synced..].chunks_mut(SECTOR_BYTES).enumerate() {
        if !survives(sector) {
            added.fill(0);
        }
    }
}

/// Runs `steps`, with the disk failing after `operations` operations of the last one.
fn interrupt(seed: u64, steps: &[Step], operations: u64) -> Run {
    let mut run = Run::new(seed);
    let (last, before) = steps.split_last().expect("at least one step");
    before.iter().for_each(|step| run.take(*step).expect("the disk works"));
    run.dir.fail_after(operations);
    let _may_succeed = run.take(*last);
    run
}

/// Checks every crash state at this point, and returns their number.
fn check_all(seed: u64, steps: &[Step], operations: u64) -> u64 {
    let mut states = 0;
    let pending = interrupt(seed, steps, operations).dir.pending_names();
    for names in 0..=pending {
        for shape in 0..SHAPES {
            for cut in 0..4 {
                let mut run = interrupt(seed, steps, operations);
                run.dir.crash_as(names, |bytes, synced| {
                    let added = bytes.len() - synced;
                    let length = synced + added * (cut + 1) / 4;
                    tear(bytes, synced, length, |sector| survives(shape, sector));
                });
                run.check_after_crash();
                states += 1;
            }
        }
    }
    states
}

fn survives(shape: u64, sector: usize) -> bool {
    match shape {
        0 => true,
        1 => false,
        2 => sector.is_multiple_of(2),
        3 => !sector.is_multiple_of(2),
        4 => sector > 0,
        _ => sector < 1,
    }
}

/// `Step::Compact` turns into `Step::Jump` when it draws index 0, which the fixed seed must avoid.
#[test]
fn the_fixed_seed_exercises_compaction() {
    let run = interrupt(FIXED_SEED, &[Step::Append, Step::Compact], u64::MAX);
    let start = DirLog::open(run.dir, fixture::genesis().cluster_id, 1).load().unwrap().start;
    assert!((1..=4).contains(&start.index), "{start:?}");
}

#[test]
fn every_state_after_short_workloads_is_the_old_log_or_the_new_one() {
    let mut states = 0;
    for first in Step::ALL {
        for second in Step::ALL {
            for third in Step::ALL {
                for operations in 0..OPERATIONS_MAX {
                    let steps = [first, second, third];
                    if interrupt(FIXED_SEED, &steps, operations).last_step_completed() {
                        break;
                    }
                    states += check_all(FIXED_SEED, &steps, operations);
                }
            }
        }
    }
    eprintln!("{states} crash states of short workloads");
    assert!(states > 4_000, "{states} crash states are too few");
}

/// Creating or recovering a cluster on a peer without a log is atomic.
#[test]
fn every_state_after_a_bootstrap_can_be_opened() {
    let genesis = ClusterState::genesis(fixture::genesis()).unwrap();
    let next = genesis.clone().recover_from(PeerId(1), fixture::key(77), 0);
    let begin = |dir: &MemDir, is_first: bool| {
        let mut log = DirLog::open(dir.clone(), genesis.cluster_id(), 1);
        if is_first {
            bootstrap(&mut log, &genesis)
        } else {
            bootstrap_recovered(&mut log, &next, 7)
        }
    };
    for (is_first, operations, cut) in
        (0..OPERATIONS_MAX).flat_map(|n| (0..8).map(move |i| (i < 4, n, i % 4)))
    {
        let pending = |dir: &MemDir| {
            dir.fail_after(operations);
            let _may_succeed = begin(dir, is_first);
            dir.pending_names()
        };
        for names in 0..=pending(&MemDir::new()) {
            let dir = MemDir::new();
            pending(&dir);
            dir.crash_as(names, |bytes, synced| {
                let length = synced + (bytes.len() - synced) * (cut + 1) / 4;
                tear(bytes, synced, length, |sector| survives(cut as u64, sector));
            });
            let mut log = DirLog::open(dir, genesis.cluster_id(), 1);
            if !log.exists() {
                continue;
            }
            let found = log.load().expect("a crash must not corrupt the log");
            let state = if is_first { &genesis } else { &next };
            match found.snapshot {
                None => assert_eq!((found.hard_state, found.entries), Default::default()),
                Some(snapshot) => {
                    assert!(snapshot.at.index == state.index() && snapshot.at == found.start);
                    assert_eq!(found.hard_state.term, snapshot.at.term);
                }
            }
        }
    }
}

/// The result that the caller receives must match what the next start finds.
#[test]
fn a_recovery_that_reports_failure_has_no_effect() {
    let genesis = ClusterState::genesis(fixture::genesis()).unwrap();
    let next = genesis.clone().recover_from(PeerId(1), fixture::key(77), 0);
    for operations in 0..OPERATIONS_MAX {
        let dir = MemDir::new();
        let log = || DirLog::open(dir.clone(), genesis.cluster_id(), 1);
        bootstrap(&mut log(), &genesis).unwrap();
        dir.fail_after(operations);
        let is_ok = bootstrap_recovered(&mut log(), &next, 7).is_ok();
        dir.fail_after(u64::MAX);
        let snapshot = log().load().unwrap().snapshot.unwrap();
        assert_eq!(is_ok, snapshot.at.index == next.index(), "{operations}");
    }
}

#[test]
fn random_states_after_long_workloads_are_the_old_log_or_the_new_one() {
    let mut states = 0;
    for seed in 0..240 * effort() {
        let mut random = SeededRng::new(seed ^ 0xc0ff_ee00);
        let mut run = Run::new(seed);
        for _ in 0..24 {
            run.dir.fail_after(random.below(40));
            while run.step().is_ok() {}
            let names = random.below(run.dir.pending_names() as u64 + 1) as usize;
            let mask = random.next_u64();
            let share = random.below(5);
            run.dir.crash_as(names, |bytes, synced| {
                let added = bytes.len() - synced;
                let length = synced + added * share as usize / 4;
                tear(bytes, synced, length, |sector| mask >> (sector % 64) & 1 == 1);
            });
            run.check_after_crash();
            states += 1;
        }
    }
    eprintln!("{states} crash states of long workloads");
    assert!(states >= 5_000 * effort(), "{states} crash states are too few");
}

/// Validates the enumeration itself: it must detect a disk that loses synced data.
#[test]
fn a_disk_that_ignores_syncs_is_detected() {
    let detected = std::panic::catch_unwind(|| {
        for seed in 0..20 {
            let mut run = Run::new(seed);
            run.dir.ignore_syncs();
            run.take(Step::Append).expect("the disk works");
            run.take(Step::Append).expect("the disk works");
            run.dir.crash_as(0, |bytes, synced| tear(bytes, synced, synced, |_| false));
            run.check_after_crash();
        }
    });
    assert!(detected.is_err(), "a lost append was not detected");
}
