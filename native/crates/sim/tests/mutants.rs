//! Checks that the simulator detects every mutant, each of which omits one rule of the protocol.
//!
//! Each mutant is listed with a seed that detects it; `scripts/sim --mutant NAME --seeds 0..1000`
//! finds others. Mutants that full cluster runs rarely expose are covered by walks in `search.rs`.

use shoal_engine::mutants::{Mutant, enable};
use shoal_sim::{
    FIRST_ERASURE_SEED, FIRST_KEY_SEED, FIRST_OPTIONS_SEED, FIRST_QOS_SEED, FIRST_SHARED_SEED,
    FIRST_SNAPSHOT_SEED, FIRST_SPLIT_SEED, Outcome, run, run_without_verification,
};

/// Each mutant with a seed that detects it.
const DETECTED_BY_SEED: &[(Mutant, u64)] = &[
    (Mutant::H1AckWithoutJoiner, 37),
    (Mutant::AckWithoutAll, 0),
    (Mutant::DuplicateCounted, 1),
    (Mutant::H8WatermarkInRollForward, 5),
    (Mutant::H12CopyOverwritesLiveWrite, 16),
    (Mutant::ResyncSkipsAnEpoch, 102),
    (Mutant::H14RollKeepsVersion, 0),
    (Mutant::H18WipeUnnoticed, 194),
    (Mutant::LeaseIgnored, 33),
    (Mutant::ReadPassesWrite, 1),
    (Mutant::AckBeforeDurable, 0),
    (Mutant::StalePgAccepted, 18),
    (Mutant::StaleHeadAccepted, 18),
    (Mutant::NoRollForward, 202),
    (Mutant::RollbackUnnoticed, 5),
    (Mutant::RemovalWithoutEpoch, 10),
    (Mutant::SourceNotInSync, 5),
    (Mutant::DiscardsMissed, 0),
    (Mutant::SameHeadEpoch, 0),
    (Mutant::ChecksumIgnored, 32),
    (Mutant::WriteErrorIgnored, 3),
    (Mutant::WatermarkTooHigh, 64),
    (Mutant::CorruptionUnderStaleView, 56),
    (Mutant::H2RepliesOutliveEpoch, 725),
    (Mutant::NoSpaceNotUndone, 26),
    (Mutant::LeaseFromReply, 242),
    (Mutant::LeaseExpiryNotAwaited, 213),
    // These need the production metadata service.
    (Mutant::HealthyVoterRemovedFirst, 123),
    (Mutant::OrphanedHeadsKept, 182),
    (Mutant::DeletedLayerKept, 8),
    // These need faults that target the leader, the head or a running resync.
    (Mutant::FencedDeviceReattached, 1),
    (Mutant::LeaseUnconfirmed, 705),
    (Mutant::FencedHeadNotReleased, 385),
    (Mutant::GenerationUnchecked, 41),
    (Mutant::OlderLeasesForgotten, 33),
    (Mutant::LostLogVotes, 68),
    (Mutant::JoinRestartedOnce, 189),
    // This needs the last good replica of a block to be down.
    (Mutant::LostBlockOverwritesData, 126),
    // These need a cluster recovery after the voters were lost.
    (Mutant::EpochsNotSkipped, 4),
    (Mutant::IdsNotSkipped, 4),
    // This needs blocks that are swapped in a read reply.
    (Mutant::CrcWithoutAddress, 80),
    // These need a peer that is restored from a snapshot.
    (Mutant::ReplicaNotVerified, 43),
    (Mutant::VersionsNotCompared, 1005),
    // These need a clone of a running peer.
    (Mutant::CloneAccepted, 1),
    (Mutant::SilenceNotAwaited, 129),
    // These need a step of the wall clocks.
    (Mutant::LeaderClockTrusted, 11),
    (Mutant::ClockStepFollowed, 171),
    // These need snapshots.
    (Mutant::AbsentRolledAsZero, FIRST_SNAPSHOT_SEED + 1),
    (Mutant::ClearOverBase, FIRST_SNAPSHOT_SEED + 1),
    (Mutant::ExtentsOfTopOnly, FIRST_SNAPSHOT_SEED + 4),
    (Mutant::SealBeforeDrain, FIRST_SNAPSHOT_SEED + 1),
    (Mutant::SealAcrossHeads, FIRST_SNAPSHOT_SEED + 17),
    (Mutant::GroupResumesEarly, FIRST_SNAPSHOT_SEED + 17),
    (Mutant::UncleanCountsClean, FIRST_SNAPSHOT_SEED + 8),
    (Mutant::DeletedSnapshotServed, FIRST_SNAPSHOT_SEED + 100),
    (Mutant::PassBeforeCopy, FIRST_SNAPSHOT_SEED + 1),
    (Mutant::SweepWithoutLock, FIRST_SNAPSHOT_SEED + 1),
    (Mutant::MergeWithoutRedirect, FIRST_SNAPSHOT_SEED + 12),
    (Mutant::RecoveryForgetsLayer, FIRST_SNAPSHOT_SEED + 14),
    (Mutant::UnlockBeforeConfirm, FIRST_SHARED_SEED + 1),
    (Mutant::ServeBeforeResend, FIRST_SHARED_SEED + 8),
    (Mutant::OldHeadTrusted, FIRST_SHARED_SEED + 18),
    (Mutant::DuplicateApplied, FIRST_SHARED_SEED + 2),
    (Mutant::FenceBeforeDrain, FIRST_SHARED_SEED + 8),
    (Mutant::SealBeforeConfirm, FIRST_SHARED_SEED + 16),
    // These need erasure coding.
    (Mutant::CommittedAtOnce, FIRST_ERASURE_SEED + 1),
    (Mutant::RowWrittenBeforeCommit, FIRST_ERASURE_SEED),
    (Mutant::RowSpansLayers, FIRST_ERASURE_SEED + 10),
    (Mutant::VoidNotSent, FIRST_ERASURE_SEED + 1),
    (Mutant::VoidWithoutTrace, FIRST_ERASURE_SEED + 31),
    (Mutant::PendingNotRead, FIRST_ERASURE_SEED),
    (Mutant::PendingForgotten, FIRST_ERASURE_SEED),
    (Mutant::PendingAlwaysVoided, FIRST_ERASURE_SEED),
    (Mutant::TakeoverIgnoresWatermarks, FIRST_ERASURE_SEED),
    (Mutant::AbsentDecodedAsZero, FIRST_ERASURE_SEED + 1),
    (Mutant::OneSourceListed, FIRST_ERASURE_SEED + 15),
    (Mutant::PendingHiddenFromJoiner, FIRST_ERASURE_SEED),
    (Mutant::PendingNotCopied, FIRST_ERASURE_SEED),
    (Mutant::SourceWatermarkIgnored, FIRST_ERASURE_SEED + 22),
    (Mutant::JoinerForgetsWatermark, FIRST_ERASURE_SEED + 1508),
    (Mutant::LeftoversKept, FIRST_ERASURE_SEED),
    (Mutant::LeftoversForgotten, FIRST_ERASURE_SEED + 15),
    (Mutant::EvictedBelowK, FIRST_ERASURE_SEED),
    (Mutant::WritesDuringDrain, FIRST_ERASURE_SEED + 91),
    // These need splits.
    (Mutant::ChildWithoutWatermark, FIRST_SPLIT_SEED + 1),
    (Mutant::OldMappingAccepted, FIRST_SPLIT_SEED + 9),
    (Mutant::SplitWithoutDrain, FIRST_SPLIT_SEED + 77),
    // These need encrypted volumes.
    (Mutant::PatchOnCiphertext, FIRST_KEY_SEED),
    (Mutant::AncestorKeyIgnored, FIRST_KEY_SEED + 3),
    (Mutant::SnapshotWithoutReservation, FIRST_OPTIONS_SEED + 6),
    (Mutant::ReservationAfterView, FIRST_QOS_SEED),
    (Mutant::SchedulerReorders, FIRST_QOS_SEED + 11),
    (Mutant::PositionNotCompared, FIRST_OPTIONS_SEED + 1356),
];

/// Mutants for which no seed is known that detects them with rule 34, each with a seed that does
/// without it (`scripts/sim --no-verification`).
const DETECTED_WITHOUT_VERIFICATION: &[(Mutant, u64)] = &[
    (Mutant::H15OutAtOfJoiner, 58),
    (Mutant::RefusedWriteAccepted, 956),
    (Mutant::GrantBeforeState, 750),
    (Mutant::StaleReplicaTrusted, 49),
    (Mutant::EvictionWithoutProbe, 1526),
    (Mutant::ReformattedStoreAdmitted, 2),
];

/// Simulates one seed, optionally with its trace.
type Run = fn(u64, bool) -> Outcome;

/// Returns each mutant that a seed detects, with that seed and the way to run it.
fn recorded_seeds() -> impl Iterator<Item = (Mutant, u64, Run)> {
    let lists: [(_, Run); 2] =
        [(DETECTED_BY_SEED, run), (DETECTED_WITHOUT_VERIFICATION, run_without_verification)];
    lists.into_iter().flat_map(|(list, run)| list.iter().map(move |(m, seed)| (*m, *seed, run)))
}

/// Mutants that `search.rs` detects.
const DETECTED_BY_WALK: &[Mutant] = &[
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

/// Mutants that tests of the engine or the metadata service detect.
const DETECTED_BY_UNIT_TEST: &[Mutant] = &[
    Mutant::H6AcksAcrossEpochs,
    Mutant::CurrentReplicaIgnored,
    Mutant::PartialReplicaTrusted,
    Mutant::RestoredJoinResumed,
    Mutant::AuditOverwritesWrite,
    Mutant::AuditOfUnsettledChunk,
    Mutant::CutBeforeTakeover,
    Mutant::RowsGoWithLayer,
    Mutant::ExtentsOfOneShard,
    Mutant::DrainBeforeTakeover,
    Mutant::VoidCountsAsLive,
    Mutant::PendingNotListed,
    Mutant::CopiedUnderOtherWatermark,
    Mutant::RebuildOutlivesEpoch,
    Mutant::ParityNotChecked,
    Mutant::CommitAfterNextWrite,
    Mutant::LateDiskDropsLayer,
    Mutant::SweepDuringReview,
    Mutant::UnknownVolumePurged,
    Mutant::ChangedVolumeServed,
    Mutant::NewerStateDiscarded,
    Mutant::AbandonedReplicaWins,
    Mutant::VanishedVolumeReadsZeros,
    Mutant::RemovedReaderContinues,
    Mutant::LostRangeReadsZeros,
    Mutant::WatermarkOutlivesLoss,
    Mutant::PausedSweepContinues,
    Mutant::SweepWritesAsClient,
    Mutant::LostBlockSkipped,
    Mutant::PartlyLostRowZeroed,
    Mutant::LostBeyondEnd,
    Mutant::PurgedLayerAdopted,
    Mutant::PurgedSourceCopied,
    Mutant::ReadMissesNewBottom,
    Mutant::PurgedReplicaResynced,
    Mutant::MergeAcrossAdoptedLayer,
    Mutant::LeaderlessPeersPollEachOther,
    Mutant::PurgeDuringReview,
    Mutant::RefusedSameDataRepeated,
    Mutant::BadFallsThrough,
    Mutant::RepairFromChangingRow,
    Mutant::BlockGivenUpAtOnce,
    Mutant::BlockGivenUpWhileDegraded,
    Mutant::SplitNotAdopted,
    Mutant::ZeroBlockDecrypted,
    Mutant::OldKeyDroppedEarly,
    Mutant::DirectReadSkipsPending,
    Mutant::ThrottleUnderLock,
    Mutant::RestoreAfterPurge,
    Mutant::LevelRaisedEarly,
    Mutant::LevelOfAbsentPeerTrusted,
    Mutant::CommandAboveLevel,
    Mutant::SnapshotAboveLevel,
    Mutant::RenamePanics,
];

#[test]
fn every_mutant_has_a_test() {
    let has_test = |mutant: &Mutant| {
        DETECTED_BY_WALK.contains(mutant)
            || DETECTED_BY_UNIT_TEST.contains(mutant)
            || recorded_seeds().any(|(recorded, ..)| recorded == *mutant)
    };
    let untested: Vec<Mutant> =
        Mutant::ALL.into_iter().filter(|mutant| !has_test(mutant)).collect();
    assert!(untested.is_empty(), "mutants without a test: {untested:?}");
}

/// The mutants are divided between two tests, so that they run in parallel.
#[test]
fn each_mutant_in_an_even_row_is_detected() {
    assert_detected(recorded_seeds().step_by(2));
}

#[test]
fn each_mutant_in_an_odd_row_is_detected() {
    assert_detected(recorded_seeds().skip(1).step_by(2));
}

fn assert_detected(recorded: impl Iterator<Item = (Mutant, u64, Run)>) {
    let undetected: Vec<String> = recorded
        .filter(|(mutant, seed, run)| {
            enable(Some(*mutant));
            let mutated = run(*seed, false);
            enable(None);
            mutated.failure.is_none()
        })
        .map(|(mutant, seed, _)| format!("{mutant:?} in seed {seed}"))
        .collect();
    assert!(undetected.is_empty(), "undetected mutants: {undetected:?}");
}

#[test]
fn the_same_seeds_pass_without_mutants() {
    let mut seeds: Vec<u64> = DETECTED_BY_SEED.iter().map(|(_, seed)| *seed).collect();
    seeds.sort_unstable();
    seeds.dedup();
    for seed in seeds {
        let clean = run(seed, false);
        assert_eq!(clean.failure, None, "seed {seed}");
    }
    for (_, seed) in DETECTED_WITHOUT_VERIFICATION {
        assert_eq!(run_without_verification(*seed, false).failure, None, "seed {seed}");
    }
}

/// A canary that fails if mutants are not compiled in, or if every run is reported as passing.
#[test]
fn a_seed_passes_without_a_mutant_and_fails_with_it() {
    let clean = run(0, false);
    enable(Some(Mutant::AckBeforeDurable));
    let mutated = run(0, false);
    enable(None);
    assert_eq!(clean.failure, None);
    assert!(mutated.failure.is_some(), "the mutant was not detected");
    assert!(clean.is_counted(), "the passing run did too little: {:?}", clean.counts);
}

/// Searches for a detecting seed among the thousand that include the recorded one. It covers two
/// mutants by default, and all of them with `SHOAL_SIM_LONG=1 cargo test --release -p shoal-sim`.
#[test]
fn each_mutant_is_detected_within_a_thousand_seeds() {
    let is_long = std::env::var_os("SHOAL_SIM_LONG").is_some();
    for (mutant, recorded, run) in recorded_seeds().take(if is_long { usize::MAX } else { 2 }) {
        enable(Some(mutant));
        // Only the cluster recovery scenario can expose this mutant, so try only its seeds.
        let step = if mutant == Mutant::EpochsNotSkipped { 32 } else { 1 };
        let first = recorded / 1_000 * 1_000 + 17 % step;
        let mut seeds = (0..1_000).map(|count| first + count * step);
        let found = seeds.find(|seed| run(*seed, false).failure.is_some());
        enable(None);
        let seed = found.unwrap_or_else(|| panic!("{mutant:?} is not detected in 1,000 seeds"));
        assert_eq!(run(seed, false).failure, None, "seed {seed} must pass without {mutant:?}");
    }
}

#[test]
fn only_a_parity_check_finds_an_erased_shard() {
    let found = |mutant| {
        enable(mutant);
        let outcome = shoal_sim::run_with_audits(FIRST_ERASURE_SEED + 2, false);
        enable(None);
        assert_eq!(outcome.failure, None);
        outcome.counts.repaired_chunks > 0
    };
    assert!(found(None) && !found(Some(Mutant::ParityNotChecked)));
}
