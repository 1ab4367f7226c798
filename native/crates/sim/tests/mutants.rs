//! Checks that the simulator detects every mutant, each of which omits one rule of the protocol.
//!
//! Each mutant is listed with a seed that detects it; `docs/internals/simulator.md` says how to find
//! others. Mutants that full cluster runs rarely expose are covered by walks in `search.rs`.

use std::collections::BTreeSet;

use shoal_engine::mutants::{Mutant, enable_only};
use shoal_sim::{Outcome, run};

/// Each mutant with the features and the seed that detect it.
const DETECTED_BY_SEED: &[(Mutant, &str, u64)] = &[
    (Mutant::H1AckWithoutJoiner, "plain", 37),
    (Mutant::AckWithoutAll, "plain", 0),
    (Mutant::DuplicateCounted, "plain", 1),
    (Mutant::H8WatermarkInRollForward, "plain", 5),
    (Mutant::H12CopyOverwritesLiveWrite, "plain", 16),
    (Mutant::ResyncSkipsAnEpoch, "plain", 102),
    (Mutant::H14RollKeepsVersion, "plain", 0),
    (Mutant::H18WipeUnnoticed, "plain", 194),
    (Mutant::LeaseIgnored, "plain", 33),
    (Mutant::ReadPassesWrite, "plain", 1),
    (Mutant::AckBeforeDurable, "plain", 0),
    (Mutant::StalePgAccepted, "plain", 18),
    (Mutant::StaleHeadAccepted, "plain", 18),
    (Mutant::NoRollForward, "plain", 202),
    (Mutant::RollbackUnnoticed, "plain", 5),
    (Mutant::RemovalWithoutEpoch, "plain", 10),
    (Mutant::SourceNotInSync, "plain", 5),
    (Mutant::DiscardsMissed, "plain", 0),
    (Mutant::SameHeadEpoch, "plain", 0),
    (Mutant::ChecksumIgnored, "plain", 32),
    (Mutant::WriteErrorIgnored, "plain", 3),
    (Mutant::WatermarkTooHigh, "plain", 64),
    (Mutant::CorruptionUnderStaleView, "plain", 56),
    (Mutant::H2RepliesOutliveEpoch, "plain", 725),
    (Mutant::NoSpaceNotUndone, "plain", 26),
    (Mutant::LeaseFromReply, "plain", 242),
    (Mutant::LeaseExpiryNotAwaited, "plain", 213),
    // These need the production metadata service.
    (Mutant::HealthyVoterRemovedFirst, "plain", 123),
    (Mutant::OrphanedHeadsKept, "plain", 13),
    (Mutant::DeletedLayerKept, "plain", 8),
    // These need faults that target the leader, the head or a running resync.
    (Mutant::FencedDeviceReattached, "plain", 20),
    (Mutant::LeaseUnconfirmed, "plain", 705),
    (Mutant::FencedHeadNotReleased, "plain", 385),
    (Mutant::GenerationUnchecked, "plain", 41),
    (Mutant::OlderLeasesForgotten, "plain", 33),
    (Mutant::LostLogVotes, "plain", 129),
    (Mutant::JoinRestartedOnce, "plain", 189),
    // This needs the last good replica of a block to be down.
    (Mutant::LostBlockOverwritesData, "plain", 2110),
    // These need a cluster recovery after the voters were lost.
    (Mutant::EpochsNotSkipped, "plain", 4),
    (Mutant::IdsNotSkipped, "plain", 81),
    // This needs blocks that are swapped in a read reply.
    (Mutant::CrcWithoutAddress, "plain", 80),
    // These need a peer that is restored from a snapshot.
    (Mutant::ReplicaNotVerified, "plain", 43),
    (Mutant::VersionsNotCompared, "plain", 1005),
    // These need a clone of a running peer.
    (Mutant::CloneAccepted, "plain", 1),
    (Mutant::SilenceNotAwaited, "plain", 129),
    // These need a step of the wall clocks.
    (Mutant::LeaderClockTrusted, "plain", 11),
    (Mutant::ClockStepFollowed, "plain", 171),
    // These need snapshots.
    (Mutant::AbsentRolledAsZero, "snapshots", 1),
    (Mutant::ClearOverBase, "snapshots", 1),
    (Mutant::ExtentsOfTopOnly, "snapshots", 4),
    (Mutant::SealBeforeDrain, "snapshots", 1),
    (Mutant::SealAcrossHeads, "snapshots", 5),
    (Mutant::GroupResumesEarly, "snapshots", 138),
    (Mutant::UncleanCountsClean, "snapshots", 8),
    (Mutant::DeletedSnapshotServed, "snapshots", 452),
    (Mutant::PassBeforeCopy, "snapshots", 54),
    (Mutant::SweepWithoutLock, "snapshots", 1),
    (Mutant::MergeWithoutRedirect, "snapshots", 12),
    (Mutant::UnlockBeforeConfirm, "shared", 1),
    (Mutant::ServeBeforeResend, "shared", 8),
    (Mutant::OldHeadTrusted, "shared", 20),
    (Mutant::DuplicateApplied, "shared", 4),
    (Mutant::SuspendedWritesResent, "shared", 5),
    (Mutant::RepeatedOverNewerWrite, "shared", 5),
    (Mutant::FenceBeforeDrain, "shared", 0),
    (Mutant::SealBeforeConfirm, "shared", 16),
    // These need a recovery that misses writes or changes.
    (Mutant::RecoveryZeroesVolume, "recovery", 11),
    (Mutant::NewerDiskServes, "recovery", 13),
    (Mutant::LayerNotWrittenAhead, "recovery", 0),
    (Mutant::MergeNotWrittenAhead, "recovery", 0),
    (Mutant::PurgeNotWrittenAhead, "recovery", 0),
    (Mutant::JoinNotWrittenAhead, "recovery", 0),
    (Mutant::StateNotWrittenAhead, "recovery", 0),
    (Mutant::NewerStateIgnored, "recovery", 192),
    (Mutant::SplitNotAdopted, "splits,aimed-losses", 183),
    // These need erasure coding.
    (Mutant::CommittedAtOnce, "erasure", 1),
    (Mutant::RowWrittenBeforeCommit, "erasure", 0),
    (Mutant::RowSpansLayers, "erasure", 1),
    (Mutant::VoidNotSent, "erasure", 1),
    (Mutant::VoidWithoutTrace, "erasure", 31),
    (Mutant::PendingNotRead, "erasure", 0),
    (Mutant::PendingForgotten, "erasure", 0),
    (Mutant::PendingAlwaysVoided, "erasure", 0),
    (Mutant::TakeoverIgnoresWatermarks, "erasure", 1),
    (Mutant::AbsentDecodedAsZero, "erasure", 1),
    (Mutant::OneSourceListed, "erasure", 15),
    (Mutant::PendingHiddenFromJoiner, "erasure", 4),
    (Mutant::PendingNotCopied, "erasure", 0),
    (Mutant::SourceWatermarkIgnored, "erasure", 1),
    (Mutant::LeftoversKept, "erasure", 32),
    (Mutant::LeftoversForgotten, "erasure", 15),
    (Mutant::EvictedBelowK, "erasure", 2),
    (Mutant::WritesDuringDrain, "reversals", 1),
    // These need splits.
    (Mutant::ChildWithoutWatermark, "splits", 1),
    (Mutant::OldMappingAccepted, "splits", 9),
    (Mutant::SplitWithoutDrain, "splits", 77),
    // These need encrypted volumes.
    (Mutant::PatchOnCiphertext, "keys", 0),
    (Mutant::AncestorKeyIgnored, "keys", 35),
    (Mutant::SnapshotWithoutReservation, "thick", 11),
    (Mutant::ReservationAfterView, "options", 0),
    (Mutant::SchedulerReorders, "options", 11),
    // These need a trial of path faults.
    (Mutant::NoRelay, "paths", 363),
    (Mutant::MoveWithoutResend, "paths", 363),
    (Mutant::WorseSideKept, "paths", 123),
    (Mutant::ExclusionEndsByTimer, "paths", 123),
    (Mutant::ExcludedPeerResynced, "paths", 52),
    (Mutant::DistantReplicaRead, "sites", 0),
    (Mutant::DistantSourceChosen, "sites", 0),
    (Mutant::SplitDecidedByLeadersZone, "sites", 14),
    (Mutant::PreferredZoneIgnored, "sites", 3),
    (Mutant::BadPortIgnored, "paths", 41),
    (Mutant::IdleLinksNotProbed, "plain,paths", 115),
    // This needs a calm period that begins while members verify their replicas.
    (Mutant::AbsentMemberNotReported, "options,calm,liveness,paths,lifecycle", 7_201_589),
    // No seed is known that detects these with rule 34.
    (Mutant::H15OutAtOfJoiner, "plain,no-verification", 58),
    (Mutant::RefusedWriteAccepted, "plain,no-verification", 956),
    (Mutant::GrantBeforeState, "plain,no-verification", 750),
    (Mutant::StaleReplicaTrusted, "plain,no-verification", 1105),
    (Mutant::EvictionWithoutProbe, "plain,no-verification", 1526),
    (Mutant::ReformattedStoreAdmitted, "plain,no-verification", 2),
    // These need read caches.
    (Mutant::CacheNotInvalidated, "plain,cache", 0),
    (Mutant::CacheInvalidatedBeforeLock, "plain,cache", 0),
    (Mutant::CacheOutlivesHead, "plain,cache", 0),
    (Mutant::CacheChecksumIgnored, "plain,cache", 0),
    (Mutant::CacheSlotReusedEarly, "plain,cache", 2),
    (Mutant::CacheHitWithoutLease, "plain,cache", 321),
    (Mutant::CacheOutlivesMerge, "snapshots,cache", 1),
    (Mutant::ReopenedWithoutRecovery, "passing-faults", 11),
    (Mutant::ReadLeaseNotAwaited, "read-leases", 129),
    (Mutant::ReadsUnderSession, "read-leases", 1),
    (Mutant::StoppedClockTrusted, "shared,virtual-peers", 7),
    (Mutant::ClonesNotReconciled, "snapshots", 1),
    // These need two voters, or a second fault of two sites.
    (Mutant::ContinuationWithoutBranch, "tie-breaker", 1),
    (Mutant::VotersRaceUnranked, "tie-breaker", 0),
    (Mutant::VotesWithoutData, "tie-breaker", 2),
    (Mutant::FlappingVoterReturns, "tie-breaker", 3),
    (Mutant::LostClaimForgotten, "tie-breaker", 10),
    (Mutant::RecordNotRepaired, "tie-breaker", 5),
    (Mutant::TwoSitesKeepMajority, "tie-breaker,sites", 0),
    (Mutant::LostZoneKeepsVotes, "sites,outages", 0),
    (Mutant::NeededReplicaEvictedEarly, "sites,outages", 3),
    (Mutant::ExcludedReplicasCount, "sites,outages", 3),
    (Mutant::ExcludedPeerJoinsFirst, "sites,outages", 1),
    // Here, the joiner that reaches no source is in the other site, but is not excluded.
    (Mutant::ExcludedPeerJoinsFirst, "plain,liveness,paths,sites,outages", 13_110_433),
    (Mutant::ChoiceNeverRevised, "sites,outages", 6),
    (Mutant::OldCredentialsProposed, "tie-breaker", 1),
    (Mutant::BetterSideExcluded, "sites,outages", 7),
    (Mutant::RelapseAwaitsReport, "paths", 115),
    (Mutant::IsolatedVoterClaimsFirst, "tie-breaker,sites", 2),
    (
        Mutant::WitnessLinkTakenForPort,
        "plain,liveness,paths,sites,lifecycle,batches,cache,passing-faults,partial-passes",
        9_300_060,
    ),
    (
        Mutant::GonePeerProvedPerDisk,
        "plain,liveness,paths,sites,batches,aimed-losses,cache,block-status,passing-faults,store-upgrade,restricted",
        9_300_082,
    ),
    (Mutant::SideEvictedInPart, "plain,liveness,paths,sites,outages", 13_010_037),
    (
        Mutant::BetterSideEvictedEarly,
        "snapshots,liveness,paths,sites,lifecycle,aimed-losses,cache,passing-faults,outages,partial-passes,read-leases,store-upgrade,restricted",
        12_410_014,
    ),
    (
        Mutant::IsolatedLeaderEvicts,
        "snapshots,paths,lifecycle,aimed-losses,cache,passing-faults,partial-passes,read-leases,store-upgrade",
        9_361_144,
    ),
    // These need a restricted client.
    (Mutant::ProxyNeverMoves, "shared,restricted,calm", 28),
    (Mutant::WithdrawalWithoutFence, "shared,restricted", 0),
    (Mutant::ReadOnlyGrantWrites, "shared,restricted", 0),
    // These need rarer combinations, such as a lost PG or an adopted disk.
    (Mutant::AdoptedDiskKept, "plain,lifecycle,passing-faults,audits,read-leases", 4),
    (Mutant::FormerOwnerTrusted, "plain,lifecycle,passing-faults,audits,read-leases", 1),
    (Mutant::NewLogBelowOld, "plain,lifecycle,passing-faults,audits,read-leases", 141),
    (Mutant::LostRangeReadsZeros, "erasure,liveness,block-status", 12),
    (Mutant::BadFallsThrough, "erasure,liveness,block-status", 16),
    (Mutant::WatermarkOutlivesLoss, "erasure,liveness,block-status", 43),
    (Mutant::RowsGoWithLayer, "erasure,liveness,block-status", 91),
    (Mutant::JoinerForgetsWatermark, "erasure,calm,liveness,paths,lifecycle", 7_201_845),
    (Mutant::SalvageDropsPending, "erasure,calm,liveness,paths,lifecycle", 7_400_483),
    (Mutant::PausedSweepContinues, "reversals", 2),
    (Mutant::OldImageAccepted, "plain,no-verification,lifecycle", 86),
    (Mutant::IdlePeerEvicted, "plain,lifecycle,audits", 1),
    (Mutant::RebuildOutlivesEpoch, "erasure,no-verification", 4),
    (Mutant::VoidCountsAsLive, "erasure,no-verification", 38),
    (Mutant::CopiedUnderOtherWatermark, "erasure,no-verification", 93),
    (Mutant::AuditOverwritesWrite, "plain,lifecycle,audits", 620),
    (Mutant::ExtentsOfOneShard, "erasure,liveness,block-status", 1),
    (Mutant::RestoreAfterPurge, "options", 8),
    (Mutant::DrainBeforeTakeover, "reversals", 161),
    // These need a lost site, or a deletion during a parity check.
    (
        Mutant::SilentConfirmerNotReported,
        "snapshots,calm,sites,audits,lifecycle,aimed-losses,block-status,passing-faults,partial-passes,read-leases,store-upgrade,restricted",
        9_320_290,
    ),
    (
        Mutant::ZoneExcludedWithoutMajority,
        "plain,calm,liveness,sites,lifecycle,batches,aimed-losses,cache,read-leases,store-upgrade,restricted",
        9_320_135,
    ),
    // These need a salvage, a silent loss of writes, or a corrupt last write.
    (
        Mutant::SalvageReadsZeros,
        "splits,calm,liveness,paths,audits,lifecycle,aimed-losses,cache,passing-faults,partial-passes,store-upgrade,restricted",
        9_340_756,
    ),
    (Mutant::SalvageKeepsUnprovenRows, "erasure,double-faults", 32),
    (Mutant::StaleShardOutlivesSalvage, "erasure,double-faults", 1_034),
    (Mutant::AuditWithoutVote, "plain,audits", 5),
    (Mutant::OddShardNotNamed, "erasure,audits", 3),
    (Mutant::OutdatedReplicaServes, "plain,audits", 2),
    (Mutant::OutdatedReplicaCatchesUp, "plain,audits", 2),
    (Mutant::UnacknowledgedWriteKept, "plain,double-faults", 0),
    (Mutant::FallbackIgnoresStamp, "plain,double-faults", 18),
    (Mutant::GivenUpWriteForgotten, "plain,double-faults", 10),
    // These need divided heads, and the last three a volume with data in several PGs.
    (Mutant::ReleasedBeforeLanes, "snapshots,lanes", 1),
    (Mutant::LaneLeavesWithRequests, "snapshots,lanes", 1),
    (Mutant::SequenceNotRaised, "snapshots,lanes", 0),
    (Mutant::SweepJoinedAtFastestLane, "snapshots,lanes", 13),
    (Mutant::LanesCutSeparately, "snapshots,lanes", 40),
    (Mutant::OneLaneReportsCut, "snapshots,lanes", 421),
    // These need restored machines.
    (Mutant::UnverifiedReplicaLeftAlone, "plain,restores", 1),
    (Mutant::PositionNotAnnounced, "plain,restores", 1),
    (Mutant::ResumedPeerContinues, "plain,restores", 1),
    (Mutant::RestartedVoterContinues, "plain,tie-breaker,restores", 5),
    (Mutant::LoneVoterNotConfirmed, "plain,tie-breaker,restores", 5),
    (Mutant::RecoveryNotRecorded, "plain,tie-breaker,restores", 1),
    (Mutant::TimelinesNotCompared, "plain,restores", 1),
    // These need the shortcuts of heads.
    (Mutant::DiscardHidesLaterWrite, "plain,shortcuts", 0),
    (Mutant::CombinedShardNotSent, "erasure,shortcuts", 0),
    // These need an outdated view during a scrub, a new leader during a stall, or a lost poll.
    (Mutant::SuspicionDropped, "erasure,liveness,audits,double-faults", 139_034),
    (
        Mutant::ReportsNotResent,
        "plain,calm,liveness,sites,lifecycle,batches,aimed-losses,block-status,passing-faults,partial-passes,read-leases,restricted,zeros",
        270_130_267,
    ),
    (
        Mutant::ReportsNotResent,
        "plain,calm,paths,sites,lifecycle,batches,cache,passing-faults,store-upgrade,restricted",
        270_134_106,
    ),
    (
        Mutant::LostPollAwaited,
        "options,calm,liveness,paths,audits,aimed-losses,cache,passing-faults,partial-passes,read-leases,restricted",
        270_130_838,
    ),
    // These need restores that serve clients.
    (Mutant::MissingRangeRead, "block-status,fills", 20),
    (Mutant::MissingRangeWritten, "block-status,fills", 20),
    (Mutant::PresentRangeFilled, "block-status,fills", 20),
    (Mutant::MissingRangeIsHole, "block-status,fills", 20),
    (Mutant::WaitingRequestOvertaken, "block-status,fills", 20),
    (Mutant::UsedRestoreUndone, "block-status,fills", 20),
    (Mutant::FillDeposesClient, "fills", 11),
    // These need the trials of a shared volume.
    (Mutant::SuccessorNotAwaited, "shared,moving-heads", 0),
    (Mutant::MoveWithoutAgreement, "shared,moving-heads", 2),
    (Mutant::MoveWithoutBackoff, "shared,moving-heads", 10),
    (Mutant::RecallNotAwaited, "shared,direct-reads", 0),
    (Mutant::RecalledReadReturned, "shared,direct-reads", 4),
    (Mutant::OwnWriteReadDirectly, "shared,direct-reads", 6),
    (Mutant::UnconfirmedWritePermitted, "shared,direct-reads", 4),
    (Mutant::PermitBeforeResend, "shared,direct-reads", 0),
    (Mutant::PermitOutlivesMap, "shared,direct-reads", 0),
    (Mutant::MapNotCompared, "shared,direct-reads", 0),
    (Mutant::PermitTermIgnored, "shared,direct-reads", 0),
    (Mutant::PermitOutlivesLease, "shared,direct-reads", 6),
    (Mutant::DepartedPermitForgotten, "shared,direct-reads", 0),
    (Mutant::FenceBeforePermitEnds, "shared,direct-reads", 0),
    (Mutant::ReleaseBeforeRecall, "shared,direct-reads", 0),
    (Mutant::StoppedReaderTrustsTerm, "shared,virtual-peers,direct-reads", 2),
    (Mutant::RoundWithoutMembers, "shared,virtual-peers,direct-reads", 12),
    (Mutant::RoundWithoutRenewal, "shared,virtual-peers,direct-reads", 4),
    (Mutant::DirectReadDuringFill, "shared,fills,direct-reads", 0),
    (Mutant::UnwrittenEntriesIgnored, "plain,busy-threads", 73),
];

/// Two mutants that only delay a peer, by omitting a repeated message. The seeds of all others were
/// recorded beside these, and some took thousands of runs to find.
const WITHOUT_RESENDS: [Mutant; 2] = [Mutant::ReportsNotResent, Mutant::LostPollAwaited];

/// Simulates one seed with these mutants.
fn run_with(mutants: &[Mutant], features: &str, seed: u64) -> Outcome {
    enable_only(mutants);
    let outcome = run(features.parse().expect("known features"), seed, false);
    enable_only(&[]);
    outcome
}

/// Returns the other mutants under which the seed of `mutant` was recorded.
fn background_of(mutant: Mutant) -> &'static [Mutant] {
    if WITHOUT_RESENDS.contains(&mutant) { &[] } else { &WITHOUT_RESENDS }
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

/// Mutants that tests of the engine, the path table, the metadata service or `local` detect.
const DETECTED_BY_UNIT_TEST: &[Mutant] = &[
    Mutant::SupersededFillAccepted,
    Mutant::FillBeforeGrant,
    Mutant::FillOvertaken,
    Mutant::FillContinuesAfterRecovery,
    Mutant::AttemptOutlivesRecovery,
    Mutant::FirstUseNotWrittenAhead,
    Mutant::H6AcksAcrossEpochs,
    Mutant::RevisionReadmitsSevered,
    Mutant::RefusedSameDataRepeated,
    Mutant::FailedDiscardEmptiesExtent,
    Mutant::FlattenSkipsDiscardedExtent,
    Mutant::CombinedWriteIgnoresError,
    Mutant::LongLeasesForgotten,
    Mutant::VoteRestoredWithoutLog,
    Mutant::DeadVoterRemovedLast,
    Mutant::CurrentReplicaIgnored,
    Mutant::ReformatWithoutSources,
    Mutant::ReformatBeforeEviction,
    Mutant::DamagedLastReplicaMarked,
    Mutant::LateStoreEvicted,
    Mutant::EvictionsOverlap,
    Mutant::RolledBackLeaderFollowed,
    Mutant::UnknownStateTrusted,
    Mutant::LateReplicaNotRanked,
    Mutant::PurgeReportedOnce,
    Mutant::PartialReplicaTrusted,
    Mutant::RestoredJoinResumed,
    Mutant::AuditOfUnsettledChunk,
    Mutant::CutBeforeTakeover,
    Mutant::PendingNotListed,
    Mutant::PositionNotCompared,
    Mutant::ParityNotChecked,
    Mutant::CommitAfterNextWrite,
    Mutant::RemovedReaderContinues,
    Mutant::ReadsUnchecked,
    Mutant::SweepWritesAsClient,
    Mutant::LostBlockSkipped,
    Mutant::PartlyLostRowZeroed,
    Mutant::LostBeyondEnd,
    Mutant::ReadMissesNewBottom,
    Mutant::LeaderlessPeersPollEachOther,
    Mutant::RepairFromChangingRow,
    Mutant::BlockGivenUpAtOnce,
    Mutant::BlockGivenUpWhileDegraded,
    Mutant::ZeroBlockDecrypted,
    Mutant::OldKeyDroppedEarly,
    Mutant::DirectReadSkipsPending,
    Mutant::ThrottleUnderLock,
    Mutant::SilenceIgnored,
    Mutant::DownWithoutComparison,
    Mutant::DownByOldAnswer,
    Mutant::NoHoldDown,
    Mutant::HoldDownConstant,
    Mutant::RelayForSlowPeer,
    Mutant::RelayKept,
    Mutant::NoSpreading,
    Mutant::FallbackPreferred,
    Mutant::ReportsAcrossSplitCount,
    Mutant::SideChosenWithoutContact,
    Mutant::ExcludedLeaderStays,
    Mutant::ExcludedPeerSucceeds,
    Mutant::SilentZoneAwaited,
    Mutant::ZoneDivided,
    Mutant::ZoneLinkTakenForPort,
    Mutant::AskingLeaderIgnored,
    Mutant::BadPortNeedsMajority,
    Mutant::SideChosenWhileLinksReturn,
    Mutant::LevelRaisedEarly,
    Mutant::LevelOfAbsentPeerTrusted,
    Mutant::CommandAboveLevel,
    Mutant::SnapshotAboveLevel,
    Mutant::RenamePanics,
    Mutant::RepairWaitsForFormerJoiner,
    Mutant::CacheOutlivesFlatten,
    Mutant::RepeatedWithoutHistory,
    Mutant::AbandonedWriteResent,
    Mutant::RefusedForwarderNotRelayed,
    Mutant::CancelledWriteNotRecalled,
    Mutant::DirectReadIgnoresGuard,
    Mutant::PermitBeforeTakeover,
    Mutant::InheritedPermitsIgnored,
    Mutant::LeaseEndsBeforePermits,
    Mutant::SettleAwaitsView,
    Mutant::DeletedShardsReturned,
    Mutant::VouchOverridesStorage,
    Mutant::OutdatedPeerVouched,
    Mutant::DisputedBlockServed,
    Mutant::DisputedBlockGivenUp,
    Mutant::StuckMergeKeepsTurn,
    Mutant::DisputeIgnoredInChain,
    Mutant::ListedDisputeIgnored,
    Mutant::DisputeEndsWithoutAbsentMember,
];

#[test]
fn every_mutant_has_a_test() {
    let has_test = |mutant: &Mutant| {
        DETECTED_BY_WALK.contains(mutant)
            || DETECTED_BY_UNIT_TEST.contains(mutant)
            || DETECTED_BY_SEED.iter().any(|(recorded, ..)| recorded == mutant)
    };
    let untested: Vec<Mutant> =
        Mutant::ALL.into_iter().filter(|mutant| !has_test(mutant)).collect();
    assert!(untested.is_empty(), "mutants without a test: {untested:?}");
}

/// `npm test` replays one in this many of the recorded seeds.
const SAMPLE_STEP: usize = 16;

/// The mutants are divided between two tests. `npm test` runs only the first.
#[test]
fn a_sample_of_the_mutants_is_detected() {
    assert_detected(DETECTED_BY_SEED.iter().step_by(SAMPLE_STEP));
}

#[test]
fn the_other_mutants_are_detected() {
    assert_detected(DETECTED_BY_SEED.chunks(SAMPLE_STEP).flat_map(|rows| &rows[1..]));
}

fn assert_detected(recorded: impl Iterator<Item = &'static (Mutant, &'static str, u64)>) {
    let undetected: Vec<_> = recorded
        .filter(|(mutant, features, seed)| {
            let mutants = [&[*mutant], background_of(*mutant)].concat();
            run_with(&mutants, features, *seed).failure.is_none()
        })
        .collect();
    assert!(undetected.is_empty(), "undetected mutants: {undetected:?}");
}

#[test]
fn the_same_seeds_pass_without_mutants() {
    let mut done = BTreeSet::new();
    for (mutant, features, seed) in DETECTED_BY_SEED {
        let background = background_of(*mutant);
        if done.insert((features, seed, background.len())) {
            let failure = run_with(background, features, *seed).failure;
            assert_eq!(failure, None, "--with {features} --seed {seed}, with {background:?}");
        }
    }
}

/// A canary that fails if mutants are not compiled in, or if every run is reported as passing.
#[test]
fn a_seed_passes_without_a_mutant_and_fails_with_it() {
    let clean = run_with(&[], "plain", 0);
    let mutated = run_with(&[Mutant::AckBeforeDurable], "plain", 0);
    assert_eq!(clean.failure, None);
    assert!(mutated.failure.is_some(), "the mutant was not detected");
    assert!(clean.is_counted(), "the passing run did too little: {:?}", clean.counts);
}

/// Searches for a detecting seed among the thousand that include the recorded one. Two mutants
/// suffice, because the search ends at the recorded seed at the latest, which the tests above run for each.
#[test]
fn each_mutant_is_detected_within_a_thousand_seeds() {
    for &(mutant, features, recorded) in DETECTED_BY_SEED.iter().take(2) {
        // Only the cluster recovery scenario can expose this mutant, so try only its seeds.
        let step = if mutant == Mutant::EpochsNotSkipped { 32 } else { 1 };
        let first = recorded / 1_000 * 1_000 + 17 % step;
        let fails = |mutants: &[Mutant], seed| {
            run_with(&[mutants, background_of(mutant)].concat(), features, seed).failure.is_some()
        };
        let mut seeds = (0..1_000).map(|count| first + count * step);
        let is_detected = seeds.any(|seed| fails(&[mutant], seed) && !fails(&[], seed));
        assert!(is_detected, "{mutant:?} is not detected in 1,000 seeds");
    }
}

#[test]
fn only_a_parity_check_finds_an_erased_shard() {
    let found = |mutants: &[Mutant]| {
        let outcome = run_with(mutants, "erasure,audits", 2);
        assert_eq!(outcome.failure, None);
        outcome.counts.repaired_chunks > 0
    };
    assert!(found(&[]) && !found(&[Mutant::ParityNotChecked]));
}
