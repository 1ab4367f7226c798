//! Deliberate bugs for mutation testing, each of which omits one rule of the protocol.
//!
//! The simulator must detect every mutant, which shows that it would also detect a real violation.
//! Mutants exist only with the `mutants` feature and are enabled per thread. This list also covers
//! those in the `meta`, `wire` and `sim` crates.

/// A deliberate bug. The prefixes H1 to H18 refer to the hazards in `docs/internals/protocol.md`,
/// "What goes wrong".
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutant {
    /// A takeover or an undo writes zeros where a layer held nothing, which hides the layers below.
    AbsentRolledAsZero,
    /// The upper half of a PG starts without its parent's watermarks.
    ChildWithoutWatermark,
    /// A member serves a request whose sender has seen fewer or more splits.
    OldMappingAccepted,
    /// A member splits a replica while its store works on it.
    SplitWithoutDrain,
    /// The first head after a recovery that has lost some writes zeroes its volume.
    RecoveryZeroesVolume,
    /// A recovered cluster ignores the splits that its stores have applied.
    SplitNotAdopted,
    /// Zeros leave no tombstone in a layer that lies above another.
    ClearOverBase,
    /// A clone's extent list omits its ancestors.
    ExtentsOfTopOnly,
    /// A write leaves the entries of its blocks in the read cache.
    CacheNotInvalidated,
    /// A write invalidates its blocks when it arrives, so a read that is in flight caches the old data.
    CacheInvalidatedBeforeLock,
    /// A read from the cache completes without a lease or a confirmation round.
    CacheHitWithoutLease,
    /// A head finds the cache entries of its predecessors, from before a takeover or a rollback.
    CacheOutlivesHead,
    /// A snapshot's cache entries stay valid after a merge has changed its layer.
    CacheOutlivesMerge,
    /// A flatten leaves the holes that it fills in the read cache.
    CacheOutlivesFlatten,
    /// A slot of the cache device is reused while it is being read or written.
    CacheSlotReusedEarly,
    /// A block from the cache device is not verified.
    CacheChecksumIgnored,
    /// A corrupt block of a layer reads as absent.
    BadFallsThrough,
    /// A snapshot is sealed while writes to its layer are in flight.
    SealBeforeDrain,
    /// A new head does not abort a pending snapshot.
    SealAcrossHeads,
    /// The leader stamps proposals with its own wall clock.
    LeaderClockTrusted,
    /// The cluster time follows a majority of the wall clocks, whatever the monotonic clock shows.
    ClockStepFollowed,
    /// A head cuts before its takeover is complete.
    CutBeforeTakeover,
    /// The heads of a group do not hold their writes for each other.
    GroupResumesEarly,
    /// The snapshot of a detached volume is sealed without a takeover.
    UncleanCountsClean,
    /// A member serves snapshot readers of any chain epoch.
    DeletedSnapshotServed,
    /// A merge frees a block in the upper layer before the lower one has it.
    PassBeforeCopy,
    /// A merge or a flatten does not lock the blocks that it copies.
    SweepWithoutLock,
    /// Writes go to the top layer even after a merge has emptied their unit.
    MergeWithoutRedirect,
    /// A live volume's head epoch and watermarks go with its last layer on a disk.
    RowsGoWithLayer,
    /// A store opens and writes a layer that its saved cluster state does not know.
    LayerNotWrittenAhead,
    /// A store accepts the writes of a merge that its saved cluster state does not order.
    MergeNotWrittenAhead,
    /// A store purges a layer that its saved cluster state still uses.
    PurgeNotWrittenAhead,
    /// A store completes a resync before it has saved the state on which its source has acted.
    JoinNotWrittenAhead,
    /// A store acts on any cluster state before it has saved it.
    StateNotWrittenAhead,
    /// A recovery continues from the state of its own peer, although a present one is newer.
    NewerStateIgnored,
    /// A disk serves although it has acted on a newer state than the recovered one.
    NewerDiskServes,
    /// The head of a reader whose record was removed receives newer views, and continues to read.
    RemovedReaderContinues,
    /// A forwarded write gives up its lock when it is answered, not when it is confirmed.
    UnlockBeforeConfirm,
    /// The head of a shared volume serves before all forwarders have resent their writes.
    ServeBeforeResend,
    /// A forwarder that has turned to a newer head accepts the answers of an older one.
    OldHeadTrusted,
    /// A write that is resent to the same head is applied again.
    DuplicateApplied,
    /// A fence is confirmed while writes of its attachment are still in the head.
    FenceBeforeDrain,
    /// A snapshot is sealed although a write in it may still be resent.
    SealBeforeConfirm,
    /// A write is acknowledged without the joiner.
    H1AckWithoutJoiner,
    /// A write is acknowledged although one of its targets has not replied.
    AckWithoutAll,
    /// The head counts replies instead of members, so a member that received a resend counts twice.
    DuplicateCounted,
    /// The replies of a collect round are kept across a view change.
    H2RepliesOutliveEpoch,
    /// The joiner is left out of the collect round.
    H3JoinerLeftOut,
    /// A resync relies on the source's stamps alone, and ignores the joiner's own entries.
    H4StampsOnly,
    /// A resync omits the writes of the first epoch after the member left.
    ResyncSkipsAnEpoch,
    /// A member acknowledges a new stamp without storing it.
    H5StampNotStored,
    /// Acknowledgements count across epochs.
    H6AcksAcrossEpochs,
    /// A joiner advances its watermark while it still has leftovers.
    H7JoinerMovesWatermark,
    /// A new head sends its watermark during the roll-forward.
    H8WatermarkInRollForward,
    /// A joiner resumes a resync under the same epoch after a restart.
    H9ResyncOutlivesRestart,
    /// A resync completes although its source left the in-sync set.
    H10SourceLeaves,
    /// A resync starts without installing the source's head epochs.
    H11ResyncWithoutHeadEpochs,
    /// A copied block overwrites a live write.
    H12CopyOverwritesLiveWrite,
    /// Reads are confirmed by the in-sync members alone.
    H13ConfirmWithoutJoiner,
    /// A block is rolled forward under the head epoch of its old version.
    H14RollKeepsVersion,
    /// A cancelled joiner is recorded as having been in sync.
    H15OutAtOfJoiner,
    /// A wiped store returns without being marked `full`.
    H18WipeUnnoticed,
    /// The head treats its lease as always valid.
    LeaseIgnored,
    /// Reads do not wait for writes of the same blocks.
    ReadPassesWrite,
    /// The member acknowledges a write before it is durable.
    AckBeforeDurable,
    /// A member accepts requests with a stale PG epoch.
    StalePgAccepted,
    /// A member accepts requests from a deposed head.
    StaleHeadAccepted,
    /// A write that one member refused for lack of space fails, but stays on the other members.
    NoSpaceNotUndone,
    /// A member accepts a duplicate of a write that it refused for lack of space.
    RefusedWriteAccepted,
    /// A takeover rolls nothing forward.
    NoRollForward,
    /// An old image of a disk is accepted as current.
    RollbackUnnoticed,
    /// The holder counts its lease from the reply instead of from the request.
    LeaseFromReply,
    /// A head is granted while the previous head's lease is still valid.
    LeaseExpiryNotAwaited,
    /// A removal does not raise the PG's epoch.
    RemovalWithoutEpoch,
    /// A resync uses any other member as its source, whether or not it is in sync.
    SourceNotInSync,
    /// A joiner serves reads.
    JoinerServesReads,
    /// A resync skips blocks that are absent or zero at the source.
    DiscardsMissed,
    /// A new head is granted under the previous head epoch.
    SameHeadEpoch,
    /// Reads do not verify checksums.
    ChecksumIgnored,
    /// A failed write is acknowledged.
    WriteErrorIgnored,
    /// The watermark advances past writes in flight.
    WatermarkTooHigh,
    /// A joiner accepts live writes of any joining epoch.
    JoinEpochUnchecked,
    /// A read fails with EIO without checking that the view is current.
    CorruptionUnderStaleView,
    /// Zeros leave no tombstones even while a member is out of sync or joining.
    TombstonesSkipped,
    /// The device of an earlier attachment is not fenced, and reaches the head of a later one.
    FencedDeviceReattached,
    /// The head of a fenced device is not released.
    FencedHeadNotReleased,
    /// The restart of a failed resync is requested only once, even if the request fails.
    JoinRestartedOnce,
    /// A store is registered although its log ends before the recorded position.
    OldImageAccepted,
    /// A store is given up although the other replicas of its data are unreachable.
    ReformatWithoutSources,
    /// A store is reformatted although a PG could not evict it.
    ReformatBeforeEviction,
    /// A damaged store is marked unfit although it has the last replica of a PG.
    DamagedLastReplicaMarked,
    /// The log of a reformatted store starts from the beginning.
    NewLogBelowOld,
    /// A store that fails to open is reported before other replicas are known to serve.
    LateStoreEvicted,
    /// A store that has failed is reopened with what it had in memory, instead of being recovered.
    ReopenedWithoutRecovery,
    /// The purge of a layer is reported only once, even if the report fails.
    PurgeReportedOnce,
    /// A peer that shuts down is evicted even if nothing is written to it.
    IdlePeerEvicted,
    /// An adopted disk stays in sync, although its former owner may run a copy of its store.
    AdoptedDiskKept,
    /// The leader accepts what the former owner of an adopted disk reports about its store.
    FormerOwnerTrusted,
    /// A leader grants leases without confirming that it is still the leader.
    LeaseUnconfirmed,
    /// A new leader does not wait for the leases of its predecessor to expire.
    OlderLeasesForgotten,
    /// A head is taken from a peer that refuses connections, although its read lease is valid.
    ReadLeaseNotAwaited,
    /// The heads read for as long as their peer's session lasts.
    ReadsUnderSession,
    /// The leader ignores the long leases that were granted before the cluster reached level 3.
    LongLeasesForgotten,
    /// A voter that lost its log votes again.
    LostLogVotes,
    /// A head is granted without checking the attachment's generation or peer.
    GenerationUnchecked,
    /// A peer uses a new lease before its state shows the heads that were reassigned.
    GrantBeforeState,
    /// A healthy voter is removed before one that lost its log.
    HealthyVoterRemovedFirst,
    /// A deleted volume's cells are never freed.
    DeletedLayerKept,
    /// The heads of a peer's previous process are not released.
    OrphanedHeadsKept,
    /// A change of a volume does not reach the heads of its clones.
    ClonesNotReconciled,
    /// A block that other members declared lost overwrites the last good data.
    LostBlockOverwritesData,
    /// A cluster recovery does not skip PG epochs.
    EpochsNotSkipped,
    /// A cluster recovery does not skip IDs, so it reuses those of volumes unknown to the surviving
    /// voter.
    IdsNotSkipped,
    /// After a cluster recovery, a replica stays in sync although it lacks settled writes.
    StaleReplicaTrusted,
    /// A replica is evicted without checking that the remaining ones respond.
    EvictionWithoutProbe,
    /// A reformatted store accepts writes from any head that considers it in sync.
    ReformattedStoreAdmitted,
    /// A block's checksum covers its data but not its address.
    CrcWithoutAddress,
    /// A store serves after a start without comparing its replicas.
    ReplicaNotVerified,
    /// A restarted replica stays in sync if its versions match those of a member that kept running.
    CurrentReplicaIgnored,
    /// Members that restart together stay in sync whatever their versions are.
    VersionsNotCompared,
    /// A resync trusts `out_at` although the store is an image of an unfinished resync.
    PartialReplicaTrusted,
    /// A restored store runs a resync again under an epoch that it has forgotten.
    RestoredJoinResumed,
    /// A process is accepted for a peer although another one answers at the peer's address.
    CloneAccepted,
    /// A process at another address replaces an unreachable one that may still hold a lease.
    SilenceNotAwaited,
    /// A resynced member ignores the watermark of an idle PG until its own view arrives.
    SettleAwaitsView,
    /// A scrub repairs a chunk that was written after it was compared.
    AuditOverwritesWrite,
    /// A scrub repairs a chunk from a write that may not be complete.
    AuditOfUnsettledChunk,
    /// A member commits a shard without waiting for the watermark.
    CommittedAtOnce,
    /// A member commits a duplicate only after it has staged the next write of its rows.
    CommitAfterNextWrite,
    /// A row is written again before the watermark has passed its last write.
    RowWrittenBeforeCommit,
    /// A partial write leaves the rest of its row in a lower layer.
    RowSpansLayers,
    /// A write that one member has no space for fails without a void.
    VoidNotSent,
    /// A head decrypts the zeros that erasure coding stores for a hole.
    ZeroBlockDecrypted,
    /// A partial write patches the stored block without decrypting it.
    PatchOnCiphertext,
    /// A head treats an ancestor's blocks as if they had the volume's key.
    AncestorKeyIgnored,
    /// A previous cluster key is retired while it still wraps a key.
    OldKeyDroppedEarly,
    /// A thick volume gets a new top layer without a confirmed reservation.
    SnapshotWithoutReservation,
    /// A restarted store gets its views at once, but its reservations only when they change.
    ReservationAfterView,
    /// A request without data overtakes the queued requests of its volume.
    SchedulerReorders,
    /// The limits hold back the writes for which a snapshot's cut waits.
    ThrottleUnderLock,
    /// A volume is taken out of the recycle bin although its purge has begun.
    RestoreAfterPurge,
    /// A read bypasses the member although a pending shard replaces the committed one.
    DirectReadSkipsPending,
    /// A restored store keeps the shards that it held at another position of the PG.
    PositionNotCompared,
    /// The leader raises the cluster level without checking the levels of the peers.
    LevelRaisedEarly,
    /// The leader relies on the level that a peer reported before its lease ended.
    LevelOfAbsentPeerTrusted,
    /// A command that needs a higher cluster level is proposed.
    CommandAboveLevel,
    /// A snapshot has the layout of the newest level, and not that of the cluster.
    SnapshotAboveLevel,
    /// The handler of a rename panics after it has changed the state.
    RenamePanics,
    /// The head of a restricted client stays assigned to a peer that is down.
    ProxyNeverMoves,
    /// The withdrawal of a grant fences no attachment.
    WithdrawalWithoutFence,
    /// A head accepts writes under a read-only grant.
    ReadOnlyGrantWrites,
    /// One of two voters is ranked with its whole site, although it reaches no other peer.
    IsolatedVoterClaimsFirst,
    /// A late duplicate of a write replaces its void.
    VoidWithoutTrace,
    /// A joiner skips the copy of a row for which it has committed a void.
    VoidCountsAsLive,
    /// Reads return the committed shard although a write is pending.
    PendingNotRead,
    /// A member ignores its pending shards after a start.
    PendingForgotten,
    /// A takeover voids a write that k members have.
    PendingAlwaysVoided,
    /// A takeover judges the pending writes below the highest watermark too.
    TakeoverIgnoresWatermarks,
    /// A decoded block of a row that was never written hides the ancestors.
    AbsentDecodedAsZero,
    /// The extent list of an erasure-coded PG comes from one member.
    ExtentsOfOneShard,
    /// A joiner copies only the rows that its first source lists.
    OneSourceListed,
    /// A source omits its pending writes from its lists.
    PendingNotListed,
    /// A source returns only its committed shards.
    PendingHiddenFromJoiner,
    /// A joiner does not stage the pending writes that all of its sources have.
    PendingNotCopied,
    /// A joiner does not adopt the watermarks in its sources' replies.
    SourceWatermarkIgnored,
    /// A joiner counts a source's pending write as committed by a later watermark.
    CopiedUnderOtherWatermark,
    /// A salvage does not stage the writes that the remaining shards have pending.
    SalvageDropsPending,
    /// A joiner does not store the watermark under which it has committed writes.
    JoinerForgetsWatermark,
    /// A joiner keeps the pending writes from before its resync.
    LeftoversKept,
    /// A joiner does not copy the rows whose pending writes it has discarded.
    LeftoversForgotten,
    /// A resync in an erasure-coded PG continues after an eviction.
    RebuildOutlivesEpoch,
    /// A member is evicted although fewer than k shards remain.
    EvictedBelowK,
    /// A scrub does not verify parity.
    ParityNotChecked,
    /// A head admits requests after it has reported a drain.
    WritesDuringDrain,
    /// A head reports a drain before its takeover is complete.
    DrainBeforeTakeover,
    /// A block that was lost with its PG reads as zeros.
    LostRangeReadsZeros,
    /// A head keeps the watermark of a PG that has restarted empty.
    WatermarkOutlivesLoss,
    /// A head continues a sweep that is no longer ordered.
    PausedSweepContinues,
    /// The writes of a merge or a flatten get the same room as a client's.
    SweepWritesAsClient,
    /// A sweep does not copy a lost block, so the older data shows through.
    LostBlockSkipped,
    /// A flatten writes zeros to the lost blocks of a row that extends beyond the lost range.
    PartlyLostRowZeroed,
    /// Blocks beyond the end of the volume count as lost.
    LostBeyondEnd,
    /// A read that is in flight at the end of a reversal does not look into the old layer.
    ReadMissesNewBottom,
    /// A Raft member without a leader keeps polling a peer that has none either.
    LeaderlessPeersPollEachOther,
    /// A write is repeated without end if a full member holds the same data in compressed form.
    RefusedSameDataRepeated,
    /// A shard without a checksum is repaired from a row that is being written.
    RepairFromChangingRow,
    /// A sweep gives up a block at its first read error.
    BlockGivenUpAtOnce,
    /// A sweep gives up a block that a member which is out of sync may have.
    BlockGivenUpWhileDegraded,
    /// A silent connection starts no probes, so a failure is found only by the next periodic ones.
    SilenceIgnored,
    /// A path is marked down although no other path answers.
    DownWithoutComparison,
    /// A path is marked down by an answer that is older than its own probe.
    DownByOldAnswer,
    /// A path returns to use with its first answer.
    NoHoldDown,
    /// The hold-down time does not grow.
    HoldDownConstant,
    /// No relay is tried.
    NoRelay,
    /// A relay is tried for a peer whose host acknowledges the probes.
    RelayForSlowPeer,
    /// A relay stays in use after a direct path has returned.
    RelayKept,
    /// All connections use the first of the best paths.
    NoSpreading,
    /// A fallback network ranks with the replication networks.
    FallbackPreferred,
    /// A connection that leaves a dead path does not have its requests resent.
    MoveWithoutResend,
    /// Reports about a disk count although only the link to it has failed.
    ReportsAcrossSplitCount,
    /// The leader keeps the side that can serve less.
    WorseSideKept,
    /// A side is chosen although one end of the link may be dead.
    SideChosenWithoutContact,
    /// A side is chosen before the failure of an idle link is known.
    IdleLinksNotProbed,
    /// A head never reports the absent member for which an unverified one waits.
    AbsentMemberNotReported,
    /// An exclusion ends after a time, whatever the state of the links.
    ExclusionEndsByTimer,
    /// An excluded peer keeps the leadership.
    ExcludedLeaderStays,
    /// A leader that is being removed hands the leadership to an excluded peer.
    ExcludedPeerSucceeds,
    /// The reconciler starts resyncs to an excluded peer.
    ExcludedPeerResynced,
    /// A peer whose every path is bad is not excluded.
    BadPortIgnored,
    /// A bad port counts only if most peers have noticed it.
    BadPortNeedsMajority,
    /// A side is chosen while the links of a peer are returning one by one.
    SideChosenWhileLinksReturn,
    /// A head reads from a replica in another zone, although its own zone has one.
    DistantReplicaRead,
    /// A resync copies from another zone, although its own zone has a source.
    DistantSourceChosen,
    /// A leader that cannot reach another zone does not hand over to the witness.
    SplitDecidedByLeadersZone,
    /// The leader chooses a side from the links that it knows of, and not by whole zones.
    ZoneDivided,
    /// A peer has a bad port even if all of its impaired links lead into one other zone.
    ZoneLinkTakenForPort,
    /// The preferred zone does not count when the leader chooses a side.
    PreferredZoneIgnored,
    /// The peers of a silent zone are evicted only after failed probes or their leases.
    SilentZoneAwaited,
    /// A leader that has lost its majority proposes to exclude a silent zone.
    ZoneExcludedWithoutMajority,
    /// A member that leaves only confirmations unanswered is not reported.
    SilentConfirmerNotReported,
    /// A parity check takes the shards of a layer that one member has deleted for absent.
    DeletedShardsReturned,
    /// A peer without a vote does not turn to the leader that asks for its links.
    AskingLeaderIgnored,
    /// A voter forgets across a restart that it has lost a tie-break.
    LostClaimForgotten,
    /// The winner of a tie-break does not create its record again.
    RecordNotRepaired,
    /// The voters of a zone that is lost are never removed.
    LostZoneKeepsVotes,
    /// Two zones with a tie-breaker keep an odd number of voters.
    TwoSitesKeepMajority,
    /// A peer becomes one of two voters before its replicas are in sync.
    VotesWithoutData,
    /// The link between two servers is never taken for a bad port.
    FlappingVoterReturns,
    /// A new generation brings back the tie-breaker's credentials from before a rotation.
    OldCredentialsProposed,
    /// A voter that continues alone begins no branch.
    ContinuationWithoutBranch,
    /// The worse of two voters claims as early as the better one.
    VotersRaceUnranked,
    /// A slow or lossy side is excluded although the others have less current data.
    BetterSideExcluded,
    /// A slow peer of the side that was kept is evicted in favour of the excluded replicas.
    ExcludedReplicasCount,
    /// An impaired link between a site and its witness counts as a bad port.
    WitnessLinkTakenForPort,
    /// The probes of each further disk of a silent peer must fail for a second again.
    GonePeerProvedPerDisk,
    /// A bad port that fails again is excluded only once a head has reported it.
    RelapseAwaitsReport,
    /// A peer that may only be slow is evicted from a PG that cannot be written without it.
    NeededReplicaEvictedEarly,
    /// The side that was kept stays so after it has lost its current data.
    ChoiceNeverRevised,
    /// A new choice of the side readmits a peer whose links are still down.
    RevisionReadmitsSevered,
    /// A leader that has lost contact with its quorum evicts the peers that fail its probes.
    IsolatedLeaderEvicts,
    /// An excluded peer takes the place of a joiner that is not excluded.
    ExcludedPeerJoinsFirst,
    /// A gateway sends a write although its session is not fresh (rule G5).
    WriteWithoutPing,
    /// A session's freshness counts from the answer to a ping, not from its sending (rule G5).
    FreshFromPingArrival,
    /// The admission accepts a write with an old stamp (rule G6).
    StampIgnored,
    /// A new head stops waiting for a write that it has refused as stale (rule G6).
    StaleOpensBarrier,
    /// A forwarder ignores a cancellation (rule G7).
    AbortedWriteResent,
    /// The admission checks a write's guard on arrival, not under its lock (rule G10).
    GuardAtArrival,
    /// A gateway reports a reservation conflict from its own record (rule G10).
    ConflictNotValidated,
    /// A change of the unit record is committed while other requests run (rule G11).
    ChangeWithoutLock,
    /// A resent change is not recognized in the unit record (rule G12).
    ChangeReplayed,
    /// A gateway ignores the aborts that the unit record orders (rule G13).
    AbortOnlyLocal,
    /// A forwarder resends the comparison of a decided write (rule G14).
    CompareReplayed,
    /// A new head locks decided writes together with other writes (rule G12).
    DecidedNotFirst,
    /// The admission confirms the check of a gateway that does not know of a resize (rule G10).
    SizeNotChecked,
    /// A gateway without a lease keeps its sessions although no probe is served (rule G17).
    CutOffGatewayServes,
    /// A gateway without a lease closes its sessions although its probes are served (rule G17).
    ServedProbeIgnored,
}

impl Mutant {
    /// The mutants of gateways, which the simulator of crate `scsi` must detect.
    pub const OF_GATEWAYS: [Self; 15] = [
        Self::WriteWithoutPing,
        Self::FreshFromPingArrival,
        Self::StampIgnored,
        Self::StaleOpensBarrier,
        Self::AbortedWriteResent,
        Self::GuardAtArrival,
        Self::ConflictNotValidated,
        Self::ChangeWithoutLock,
        Self::ChangeReplayed,
        Self::AbortOnlyLocal,
        Self::CompareReplayed,
        Self::DecidedNotFirst,
        Self::SizeNotChecked,
        Self::CutOffGatewayServes,
        Self::ServedProbeIgnored,
    ];

    /// All other mutants, for tests that iterate over them.
    #[rustfmt::skip]
    pub const ALL: [Self; 241] = [
        Self::AbsentRolledAsZero, Self::ChildWithoutWatermark, Self::OldMappingAccepted,
        Self::SplitWithoutDrain, Self::RecoveryZeroesVolume, Self::SplitNotAdopted,
        Self::ClearOverBase, Self::ExtentsOfTopOnly, Self::CacheNotInvalidated,
        Self::CacheInvalidatedBeforeLock, Self::CacheHitWithoutLease, Self::CacheOutlivesHead,
        Self::CacheOutlivesMerge, Self::CacheOutlivesFlatten, Self::CacheSlotReusedEarly,
        Self::CacheChecksumIgnored, Self::BadFallsThrough, Self::SealBeforeDrain,
        Self::SealAcrossHeads, Self::CutBeforeTakeover, Self::GroupResumesEarly,
        Self::UncleanCountsClean, Self::DeletedSnapshotServed, Self::PassBeforeCopy,
        Self::SweepWithoutLock, Self::MergeWithoutRedirect, Self::RowsGoWithLayer,
        Self::LayerNotWrittenAhead, Self::MergeNotWrittenAhead, Self::PurgeNotWrittenAhead,
        Self::JoinNotWrittenAhead, Self::StateNotWrittenAhead, Self::NewerStateIgnored,
        Self::NewerDiskServes, Self::RemovedReaderContinues, Self::UnlockBeforeConfirm,
        Self::ServeBeforeResend, Self::OldHeadTrusted, Self::DuplicateApplied,
        Self::FenceBeforeDrain, Self::SealBeforeConfirm, Self::H1AckWithoutJoiner,
        Self::AckWithoutAll, Self::DuplicateCounted, Self::H2RepliesOutliveEpoch,
        Self::H3JoinerLeftOut, Self::H4StampsOnly, Self::ResyncSkipsAnEpoch, Self::H5StampNotStored,
        Self::H6AcksAcrossEpochs, Self::H7JoinerMovesWatermark, Self::H8WatermarkInRollForward,
        Self::H9ResyncOutlivesRestart, Self::H10SourceLeaves, Self::H11ResyncWithoutHeadEpochs,
        Self::H12CopyOverwritesLiveWrite, Self::H13ConfirmWithoutJoiner, Self::H14RollKeepsVersion,
        Self::H15OutAtOfJoiner, Self::H18WipeUnnoticed, Self::LeaseIgnored, Self::ReadPassesWrite,
        Self::AckBeforeDurable, Self::StalePgAccepted, Self::StaleHeadAccepted,
        Self::NoSpaceNotUndone, Self::RefusedWriteAccepted, Self::NoRollForward,
        Self::RollbackUnnoticed, Self::LeaseFromReply, Self::LeaseExpiryNotAwaited,
        Self::RemovalWithoutEpoch, Self::SourceNotInSync, Self::JoinerServesReads,
        Self::DiscardsMissed, Self::SameHeadEpoch, Self::ChecksumIgnored, Self::WriteErrorIgnored,
        Self::WatermarkTooHigh, Self::JoinEpochUnchecked, Self::CorruptionUnderStaleView,
        Self::TombstonesSkipped, Self::FencedDeviceReattached, Self::FencedHeadNotReleased,
        Self::JoinRestartedOnce, Self::OldImageAccepted, Self::ReformatWithoutSources,
        Self::ReformatBeforeEviction, Self::DamagedLastReplicaMarked, Self::NewLogBelowOld,
        Self::LateStoreEvicted, Self::ReopenedWithoutRecovery, Self::PurgeReportedOnce,
        Self::IdlePeerEvicted, Self::AdoptedDiskKept, Self::FormerOwnerTrusted,
        Self::LeaseUnconfirmed, Self::OlderLeasesForgotten, Self::ReadLeaseNotAwaited,
        Self::ReadsUnderSession, Self::LongLeasesForgotten, Self::LostLogVotes,
        Self::GenerationUnchecked, Self::GrantBeforeState, Self::HealthyVoterRemovedFirst,
        Self::DeletedLayerKept, Self::OrphanedHeadsKept, Self::ClonesNotReconciled,
        Self::LostBlockOverwritesData, Self::EpochsNotSkipped, Self::IdsNotSkipped,
        Self::StaleReplicaTrusted, Self::EvictionWithoutProbe, Self::ReformattedStoreAdmitted,
        Self::CrcWithoutAddress, Self::ReplicaNotVerified, Self::CurrentReplicaIgnored,
        Self::VersionsNotCompared, Self::PartialReplicaTrusted, Self::RestoredJoinResumed,
        Self::CloneAccepted, Self::LeaderClockTrusted, Self::ClockStepFollowed,
        Self::SilenceNotAwaited, Self::AuditOverwritesWrite, Self::AuditOfUnsettledChunk,
        Self::CommittedAtOnce, Self::CommitAfterNextWrite, Self::RowWrittenBeforeCommit,
        Self::RowSpansLayers, Self::VoidNotSent, Self::VoidWithoutTrace, Self::VoidCountsAsLive,
        Self::PendingNotRead, Self::PendingForgotten, Self::PendingAlwaysVoided,
        Self::TakeoverIgnoresWatermarks, Self::AbsentDecodedAsZero, Self::ExtentsOfOneShard,
        Self::OneSourceListed, Self::PendingNotListed, Self::PendingHiddenFromJoiner,
        Self::PendingNotCopied, Self::SourceWatermarkIgnored, Self::CopiedUnderOtherWatermark,
        Self::SalvageDropsPending, Self::JoinerForgetsWatermark, Self::LeftoversKept,
        Self::LeftoversForgotten, Self::RebuildOutlivesEpoch, Self::EvictedBelowK,
        Self::ParityNotChecked, Self::WritesDuringDrain, Self::DrainBeforeTakeover,
        Self::LostRangeReadsZeros, Self::WatermarkOutlivesLoss, Self::PausedSweepContinues,
        Self::SweepWritesAsClient, Self::LostBlockSkipped, Self::PartlyLostRowZeroed,
        Self::LostBeyondEnd, Self::ReadMissesNewBottom, Self::LeaderlessPeersPollEachOther,
        Self::RefusedSameDataRepeated, Self::RepairFromChangingRow, Self::BlockGivenUpAtOnce,
        Self::BlockGivenUpWhileDegraded, Self::ZeroBlockDecrypted, Self::PatchOnCiphertext,
        Self::AncestorKeyIgnored, Self::OldKeyDroppedEarly, Self::SnapshotWithoutReservation,
        Self::PositionNotCompared, Self::DirectReadSkipsPending, Self::ReservationAfterView,
        Self::SchedulerReorders, Self::ThrottleUnderLock, Self::RestoreAfterPurge,
        Self::SilenceIgnored, Self::DownWithoutComparison, Self::DownByOldAnswer, Self::NoHoldDown,
        Self::HoldDownConstant, Self::NoRelay, Self::RelayForSlowPeer, Self::RelayKept,
        Self::NoSpreading, Self::FallbackPreferred, Self::MoveWithoutResend,
        Self::ReportsAcrossSplitCount, Self::WorseSideKept, Self::SideChosenWithoutContact,
        Self::IdleLinksNotProbed, Self::AbsentMemberNotReported, Self::ExclusionEndsByTimer,
        Self::ExcludedLeaderStays, Self::ExcludedPeerSucceeds, Self::ExcludedPeerResynced,
        Self::BadPortIgnored, Self::BadPortNeedsMajority, Self::SideChosenWhileLinksReturn,
        Self::DistantReplicaRead, Self::DistantSourceChosen, Self::SplitDecidedByLeadersZone,
        Self::ZoneDivided, Self::ZoneLinkTakenForPort, Self::PreferredZoneIgnored,
        Self::SilentZoneAwaited, Self::AskingLeaderIgnored, Self::LostClaimForgotten,
        Self::ZoneExcludedWithoutMajority, Self::SilentConfirmerNotReported,
        Self::DeletedShardsReturned,
        Self::RecordNotRepaired, Self::LostZoneKeepsVotes, Self::TwoSitesKeepMajority,
        Self::VotesWithoutData, Self::FlappingVoterReturns, Self::OldCredentialsProposed,
        Self::ContinuationWithoutBranch, Self::VotersRaceUnranked, Self::BetterSideExcluded,
        Self::ExcludedReplicasCount, Self::RelapseAwaitsReport, Self::NeededReplicaEvictedEarly,
        Self::RevisionReadmitsSevered, Self::IsolatedLeaderEvicts,
        Self::ChoiceNeverRevised, Self::ExcludedPeerJoinsFirst, Self::LevelRaisedEarly,
        Self::LevelOfAbsentPeerTrusted, Self::CommandAboveLevel, Self::SnapshotAboveLevel,
        Self::RenamePanics, Self::ProxyNeverMoves, Self::WithdrawalWithoutFence,
        Self::ReadOnlyGrantWrites, Self::IsolatedVoterClaimsFirst, Self::WitnessLinkTakenForPort,
        Self::GonePeerProvedPerDisk, Self::SettleAwaitsView,
    ];
}

#[cfg(feature = "mutants")]
thread_local! {
    /// One flag for each discriminant, with room for more mutants.
    static ENABLED: [std::cell::Cell<bool>; 512] =
        const { [const { std::cell::Cell::new(false) }; 512] };
}

/// Enables one mutant on the current thread, or disables all with `None`.
#[cfg(feature = "mutants")]
pub fn enable(mutant: Option<Mutant>) {
    enable_only(mutant.as_slice());
}

/// Enables these mutants on the current thread, and disables the others.
#[cfg(feature = "mutants")]
pub fn enable_only(mutants: &[Mutant]) {
    ENABLED.with(|enabled| {
        enabled.iter().for_each(|flag| flag.set(false));
        mutants.iter().for_each(|mutant| enabled[*mutant as usize].set(true));
    });
    shoal_types::suspend_invariants(!mutants.is_empty());
    shoal_types::mutants::enable(
        is_enabled(Mutant::CrcWithoutAddress)
            .then_some(shoal_types::mutants::Mutant::CrcWithoutAddress),
    );
}

/// Returns whether `mutant` is enabled on the current thread.
#[cfg(feature = "mutants")]
#[inline]
pub fn is_enabled(mutant: Mutant) -> bool {
    ENABLED.with(|enabled| enabled[mutant as usize].get())
}

/// Returns `false`. Without the `mutants` feature, the compiler removes all mutants.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn is_enabled(_mutant: Mutant) -> bool {
    false
}
