//! The simulator finds bugs that are planted on purpose: each rule left out in its turn.
//!
//! Each has a seed here in which it shows; `scripts/sim --bug NAME --seeds 0..1000` looks for others.
//! Those that hardly any meets are left to walks (`search.rs`).

use shoal_engine::planted::{Bug, plant};
use shoal_sim::run;

/// Each with a seed in which it shows, of the first 1,000 or, where it is rare there, of the next.
const SHOWS_IN: &[(Bug, u64)] = &[
    (Bug::H1AckWithoutJoiner, 5),
    (Bug::AckWithoutAll, 0),
    (Bug::DuplicateCounted, 1),
    (Bug::H8WatermarkInRollForward, 5),
    (Bug::H6AcksAcrossEpochs, 494),
    (Bug::H12CopyAlways, 16),
    (Bug::ResyncSkipsAnEpoch, 6),
    (Bug::H14RollKeepsVersion, 0),
    (Bug::H15OutAtOfJoiner, 58),
    (Bug::H18WipeUnnoticed, 2),
    (Bug::LeaseIgnored, 33),
    (Bug::ReadPassesWrite, 1),
    (Bug::AckBeforeDurable, 0),
    (Bug::StalePgAccepted, 18),
    (Bug::StaleHeadAccepted, 18),
    (Bug::NoRollForward, 10),
    (Bug::RollbackUnnoticed, 5),
    (Bug::RemovalWithoutEpoch, 10),
    (Bug::SourceByPresence, 5),
    (Bug::DiscardsMissed, 4),
    (Bug::SameHeadEpoch, 0),
    (Bug::ChecksumIgnored, 0),
    (Bug::WriteErrorIgnored, 3),
    (Bug::WatermarkTooHigh, 0),
    (Bug::DamageOfOldView, 376),
    (Bug::H2AnswersOutliveEpoch, 26),
    (Bug::NoSpaceNotUndone, 26),
    (Bug::RefusedComesBack, 956),
    (Bug::LeaseFromReply, 556),
    (Bug::LeaseNotWaitedOut, 213),
    // With the production record.
    (Bug::SoundVoterGoesFirst, 123),
    (Bug::OrphansKept, 182),
    (Bug::DeletedLayerKept, 9),
    // Where everything aims at who leads, who has the head, and resyncs that begin anew.
    (Bug::FencedTakenBack, 1),
    (Bug::LeaseUnconfirmed, 289),
    (Bug::FencedNotGivenBack, 78),
    (Bug::GenerationUnchecked, 493),
    (Bug::OlderLeasesForgotten, 33),
    (Bug::GrantBeforeState, 302),
    (Bug::LostLogVotes, 36),
    (Bug::JoinRestartedOnce, 93),
    // Where the last good copy of a block is away.
    (Bug::LossGoesOverAll, 766),
    // Where the voters are lost, and the cluster goes on from a survivor.
    (Bug::EpochsNotSkipped, 4),
    (Bug::IdsNotSkipped, 4),
    (Bug::OlderCopyCounts, 17),
    // Where groups move, peers stop in order, and disks die.
    (Bug::LeftUnasked, 374),
    (Bug::AnewTakesAll, 2),
    // Where blocks change places in an answer.
    (Bug::CrcWithoutAddress, 80),
];

/// Left to walks.
const IN_WALKS: &[Bug] = &[
    Bug::H3JoinerLeftOut,
    Bug::H4StampsOnly,
    Bug::H5StampNotStored,
    Bug::H7JoinerMovesWatermark,
    Bug::H9SessionOutlivesRestart,
    Bug::H10SourceLeaves,
    Bug::H11SessionWithoutHeads,
    Bug::H13ConfirmWithoutJoiner,
    Bug::JoinerServesReads,
    Bug::SessionUnchecked,
    Bug::TracelessAlways,
];

#[test]
fn none_is_left_out() {
    let kept = |bug: &Bug| IN_WALKS.contains(bug) || SHOWS_IN.iter().any(|(b, _)| b == bug);
    let left: Vec<Bug> = Bug::ALL.into_iter().filter(|bug| !kept(bug)).collect();
    assert!(left.is_empty(), "found nowhere: {left:?}");
}

#[test]
fn each_planted_bug_is_found() {
    let hidden: Vec<String> = SHOWS_IN
        .iter()
        .filter(|(bug, seed)| {
            plant(Some(*bug));
            let broken = run(*seed, false);
            plant(None);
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
    plant(Some(Bug::AckBeforeDurable));
    let broken = run(0, false);
    plant(None);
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
        plant(Some(*bug));
        // Only a world whose voters are lost can show it: one in 16 is.
        let step = if *bug == Bug::EpochsNotSkipped { 32 } else { 1 };
        let mut seeds = (0..1_000).map(|count| 17 % step + count * step);
        let found = seeds.find(|seed| run(*seed, false).failure.is_some());
        plant(None);
        let seed = found.unwrap_or_else(|| panic!("{bug:?} does not show in 1,000 seeds"));
        assert_eq!(run(seed, false).failure, None, "{seed} is clean without {bug:?}");
    }
}
