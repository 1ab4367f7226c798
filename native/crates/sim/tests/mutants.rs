//! The simulator finds bugs that are planted on purpose: each rule left out in its turn.
//!
//! Each has a seed here in which it shows; `scripts/sim --bug NAME --seeds 0..1000` looks for others.
//! Those that hardly any meets are left to walks (`search.rs`).

use shoal_engine::mutants::{Mutant, enable};
use shoal_sim::run;

/// Each with a seed in which it shows, of the first 1,000 or, where it is rare there, of the next.
const SHOWS_IN: &[(Mutant, u64)] = &[
    (Mutant::H1AckWithoutJoiner, 5),
    (Mutant::AckWithoutAll, 0),
    (Mutant::DuplicateCounted, 1),
    (Mutant::H8WatermarkInRollForward, 5),
    (Mutant::H6AcksAcrossEpochs, 494),
    (Mutant::H12CopyOverwritesLiveWrite, 16),
    (Mutant::ResyncSkipsAnEpoch, 6),
    (Mutant::H14RollKeepsVersion, 0),
    (Mutant::H15OutAtOfJoiner, 58),
    (Mutant::H18WipeUnnoticed, 2),
    (Mutant::LeaseIgnored, 33),
    (Mutant::ReadPassesWrite, 1),
    (Mutant::AckBeforeDurable, 0),
    (Mutant::StalePgAccepted, 18),
    (Mutant::StaleHeadAccepted, 18),
    (Mutant::NoRollForward, 10),
    (Mutant::RollbackUnnoticed, 5),
    (Mutant::RemovalWithoutEpoch, 10),
    (Mutant::SourceNotInSync, 5),
    (Mutant::DiscardsMissed, 4),
    (Mutant::SameHeadEpoch, 0),
    (Mutant::ChecksumIgnored, 0),
    (Mutant::WriteErrorIgnored, 3),
    (Mutant::WatermarkTooHigh, 0),
    (Mutant::CorruptionUnderStaleView, 376),
    (Mutant::H2RepliesOutliveEpoch, 26),
    (Mutant::NoSpaceNotUndone, 26),
    (Mutant::RefusedWriteAccepted, 956),
    (Mutant::LeaseFromReply, 556),
    (Mutant::LeaseExpiryNotAwaited, 213),
    // With the production record.
    (Mutant::HealthyVoterRemovedFirst, 123),
    (Mutant::OrphanedHeadsKept, 182),
    (Mutant::DeletedLayerKept, 9),
    // Where everything aims at who leads, who has the head, and resyncs that begin anew.
    (Mutant::FencedDeviceReattached, 1),
    (Mutant::LeaseUnconfirmed, 289),
    (Mutant::FencedHeadNotReleased, 78),
    (Mutant::GenerationUnchecked, 493),
    (Mutant::OlderLeasesForgotten, 33),
    (Mutant::GrantBeforeState, 302),
    (Mutant::LostLogVotes, 36),
    (Mutant::JoinRestartedOnce, 93),
    // Where the last good copy of a block is away.
    (Mutant::LostBlockOverwritesData, 766),
    // Where the voters are lost, and the cluster goes on from a survivor.
    (Mutant::EpochsNotSkipped, 4),
    (Mutant::IdsNotSkipped, 4),
    (Mutant::StaleReplicaTrusted, 17),
    // Where groups move, peers stop in order, and disks die.
    (Mutant::EvictionWithoutProbe, 374),
    (Mutant::ReformattedStoreAdmitted, 2),
    // Where blocks change places in an answer.
    (Mutant::CrcWithoutAddress, 80),
];

/// Left to walks.
const IN_WALKS: &[Mutant] = &[
    Mutant::H3JoinerLeftOut,
    Mutant::H4StampsOnly,
    Mutant::H5StampNotStored,
    Mutant::H7JoinerMovesWatermark,
    Mutant::H9ResyncOutlivesRestart,
    Mutant::H10SourceLeaves,
    Mutant::H11ResyncWithoutHeadEpochs,
    Mutant::H13ConfirmWithoutJoiner,
    Mutant::JoinerServesReads,
    Mutant::JoinEpochUnchecked,
    Mutant::TombstonesSkipped,
];

#[test]
fn none_is_left_out() {
    let kept = |bug: &Mutant| IN_WALKS.contains(bug) || SHOWS_IN.iter().any(|(b, _)| b == bug);
    let left: Vec<Mutant> = Mutant::ALL.into_iter().filter(|bug| !kept(bug)).collect();
    assert!(left.is_empty(), "found nowhere: {left:?}");
}

#[test]
fn each_planted_bug_is_found() {
    let hidden: Vec<String> = SHOWS_IN
        .iter()
        .filter(|(bug, seed)| {
            enable(Some(*bug));
            let broken = run(*seed, false);
            enable(None);
            broken.failure.is_none()
        })
        .map(|(bug, seed)| format!("{bug:?} in seed {seed}"))
        .collect();
    assert!(hidden.is_empty(), "these do not show: {hidden:?}");
}

#[test]
fn the_same_seeds_are_clean_without_them() {
    let mut seeds: Vec<u64> = SHOWS_IN.iter().map(|(_, seed)| *seed).collect();
    seeds.sort_unstable();
    seeds.dedup();
    for seed in seeds {
        let clean = run(seed, false);
        assert_eq!(clean.failure, None, "seed {seed}");
    }
}

/// The canary: were the planted bugs not compiled in, or all runs called clean, this would show it.
#[test]
fn a_sound_run_and_a_broken_one_are_told_apart() {
    let sound = run(0, false);
    enable(Some(Mutant::AckBeforeDurable));
    let broken = run(0, false);
    enable(None);
    assert_eq!(sound.failure, None);
    assert!(broken.failure.is_some(), "the canary lives: nothing would be found");
    assert!(sound.is_counted(), "and the sound one saw enough: {:?}", sound.counts);
}

/// Looked for from seed 0 on: all of them with `SHOAL_SIM_LONG=1 cargo test --release -p shoal-sim`.
#[test]
fn each_planted_bug_is_found_within_a_thousand_seeds() {
    let is_long = std::env::var_os("SHOAL_SIM_LONG").is_some();
    let bugs = if is_long { SHOWS_IN } else { &SHOWS_IN[..2] };
    for (bug, _) in bugs {
        enable(Some(*bug));
        // Only a world whose voters are lost can show it: one in 16 is.
        let step = if *bug == Mutant::EpochsNotSkipped { 32 } else { 1 };
        let mut seeds = (0..1_000).map(|count| 17 % step + count * step);
        let found = seeds.find(|seed| run(*seed, false).failure.is_some());
        enable(None);
        let seed = found.unwrap_or_else(|| panic!("{bug:?} does not show in 1,000 seeds"));
        assert_eq!(run(seed, false).failure, None, "{seed} is clean without {bug:?}");
    }
}
