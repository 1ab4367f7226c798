//! Deliberate bugs for mutation testing, each of which omits one rule of the protocol.
//!
//! The simulator must detect every mutant, which shows that it would also detect a real violation.
//! Mutants exist only with the `mutants` feature and are enabled per thread. This list also covers
//! those in the `meta`, `wire` and `sim` crates.

mod lists;
mod switches;

pub use switches::is_enabled;
#[cfg(feature = "mutants")]
pub use switches::{enable, enable_only};

/// A deliberate bug. Each variant describes the faulty behaviour, in the terms of
/// `docs/GLOSSARY.md`. The prefixes H1 to H18 refer to the hazards in `docs/internals/protocol.md`,
/// "What goes wrong".
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutant {
    /// A takeover or an undo writes zeros where a layer held nothing, which hides the layers below.
    AbsentRolledAsZero,
    /// When a PG splits, the new PG (the upper half) does not inherit its parent's watermarks.
    ChildWithoutWatermark,
    /// A member serves a request whose sender maps extents to PGs by a different number of splits.
    OldMappingAccepted,
    /// A member splits a replica without waiting for its store's operations in flight to complete.
    SplitWithoutDrain,
    /// The first head after a recovery that has lost some writes zeroes its volume.
    RecoveryZeroesVolume,
    /// A recovered cluster ignores the splits that its stores have applied.
    SplitNotAdopted,
    /// Zeros leave no tombstone in a layer that lies above another.
    ClearOverBase,
    /// A clone's extent list omits its ancestors.
    ExtentsOfTopOnly,
    /// An extent counts as unwritten after a discard, although a later request has written to it.
    DiscardHidesLaterWrite,
    /// An extent counts as unwritten after a discard that has failed.
    FailedDiscardEmptiesExtent,
    /// A clone's discarded extent counts as unwritten, so a flatten omits what its snapshots need there.
    FlattenSkipsDiscardedExtent,
    /// A partial write succeeds, although the write with which it was combined has failed.
    CombinedWriteIgnoresError,
    /// A shard counts as unchanged, although a combined partial write has changed it.
    CombinedShardNotSent,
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
    /// Each lane of a divided volume switches to a snapshot's new layer when it is ready itself.
    LanesCutSeparately,
    /// A divided head reports a cut as soon as one of its lanes has.
    OneLaneReportsCut,
    /// A divided head is released while its lanes have requests.
    ReleasedBeforeLanes,
    /// A lane is joined with its front while it has requests in flight.
    LaneLeavesWithRequests,
    /// A joined head continues with its own sequence numbers, below those of its lanes.
    SequenceNotRaised,
    /// A joined head continues a sweep from the position of its fastest lane.
    SweepJoinedAtFastestLane,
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
    /// A head switches to a new layer for a snapshot (the cut) before its takeover is complete,
    /// while the deposed head can still write.
    CutBeforeTakeover,
    /// In a group snapshot, each head resumes its writes without waiting for the heads of the other
    /// volumes to pause theirs.
    GroupResumesEarly,
    /// The snapshot of a detached volume is sealed without a takeover, so unfinished writes of its
    /// last head may differ between the replicas.
    UncleanCountsClean,
    /// A member serves reads of a snapshot to a reader with an outdated chain epoch, so the
    /// snapshot may have been deleted or changed.
    DeletedSnapshotServed,
    /// A merge frees a block in the upper layer before the lower one has it.
    PassBeforeCopy,
    /// A merge or a flatten does not lock the blocks that it copies.
    SweepWithoutLock,
    /// A head sends a client's write to the top layer, although a merge has already moved that
    /// range of blocks to the layer below.
    MergeWithoutRedirect,
    /// A member that deletes its last layer of a live volume also loses that volume's head epoch and watermarks.
    RowsGoWithLayer,
    /// A store opens and writes a layer that its saved cluster state does not know.
    LayerNotWrittenAhead,
    /// A store accepts the writes of a merge before it has saved the cluster state that starts the merge.
    MergeNotWrittenAhead,
    /// A store purges a layer that its saved cluster state still uses.
    PurgeNotWrittenAhead,
    /// A joiner reports its resync as complete before its store has saved the cluster state on
    /// which the resync's source has acted.
    JoinNotWrittenAhead,
    /// A store acts on any cluster state before it has saved it.
    StateNotWrittenAhead,
    /// A cluster recovery starts from the cluster state of the peer that runs it, although it has
    /// found a newer state.
    NewerStateIgnored,
    /// A disk serves although it has acted on a newer state than the recovered one.
    NewerDiskServes,
    /// The head that serves an attached snapshot continues to receive views and to read after its
    /// record was removed from the cluster state.
    RemovedReaderContinues,
    /// A transaction commits although something that it has read has changed.
    ReadsUnchecked,
    /// The head of a shared volume unlocks a write's range as soon as it has sent the result to the
    /// peer that forwarded the write. It should wait until that peer confirms receiving the result,
    /// because the write may be resent until then (rule B4).
    UnlockBeforeConfirm,
    /// The head of a shared volume serves before all forwarders have resent their writes.
    ServeBeforeResend,
    /// A forwarder that has switched to a newer head still accepts replies from an older head.
    OldHeadTrusted,
    /// A write that is resent to the same head is applied again.
    DuplicateApplied,
    /// A forwarder that was suspended resends its old writes after it has registered again (rule B6).
    SuspendedWritesResent,
    /// A head performs the write of a suspended forwarder although its range has been written since.
    RepeatedOverNewerWrite,
    /// A head performs such a write although it has not seen all writes since the suspension.
    RepeatedWithoutHistory,
    /// A forwarder resends the write of a client that is gone.
    AbandonedWriteResent,
    /// The head of a shared volume follows its writers as readily after a move as before (rule B13).
    MoveWithoutBackoff,
    /// The head of a shared volume moves although a forwarder has not agreed (rule B14).
    MoveWithoutAgreement,
    /// A peer requests a head that was released for another peer (rule B14).
    SuccessorNotAwaited,
    /// No relay is tried for a forwarder whose dials a firewall refuses.
    RefusedForwarderNotRelayed,
    /// A write enters the head while another peer may still read its range directly (rule B17).
    RecallNotAwaited,
    /// A direct read completes although its range was recalled while it was in flight (rule B17).
    RecalledReadReturned,
    /// A forwarder reads directly what it is writing itself (rule B17).
    OwnWriteReadDirectly,
    /// A gateway reads directly what its cancelled write is still changing (rule B17).
    CancelledWriteNotRecalled,
    /// A permit covers a write whose answer has not been confirmed (rule B18).
    UnconfirmedWritePermitted,
    /// A new head grants permits before all writes have been resent (rule B18).
    PermitBeforeResend,
    /// A new head grants permits before its takeover is complete (rule B18).
    PermitBeforeTakeover,
    /// A permit stays valid when the views or the layers change (rule B19).
    PermitOutlivesMap,
    /// A forwarder reads directly under another map than that of its permit (rule B19).
    MapNotCompared,
    /// A gateway reads directly under outdated SCSI reservations (rule B19).
    DirectReadIgnoresGuard,
    /// A forwarder reads directly from a volume that a restore is filling (rule B16).
    DirectReadDuringFill,
    /// A direct read completes after the term of its permit (rule B20).
    PermitTermIgnored,
    /// The term of a permit does not depend on the lease of its head (rule B20).
    PermitOutlivesLease,
    /// Writes do not wait for the permit of a forwarder that has left the roster (rule B20).
    DepartedPermitForgotten,
    /// A fence completes while the fenced peer may still read directly (rule B20).
    FenceBeforePermitEnds,
    /// A head is released while its permits are valid (rule B20).
    ReleaseBeforeRecall,
    /// A peer that shuts down gives its lease up while its permits are valid (rule B20).
    LeaseEndsBeforePermits,
    /// A process takes the head of its predecessor while that one's permits are valid (rule B20).
    InheritedPermitsIgnored,
    /// A peer whose clock may stop relies on the term of its permit (rule B21).
    StoppedReaderTrustsTerm,
    /// A round of direct reads asks only the head, which may have been deposed (rule B21).
    RoundWithoutMembers,
    /// A round of direct reads asks only the members (rule B21).
    RoundWithoutRenewal,
    /// The head of a shared volume reports an attachment as fenced while writes from that
    /// attachment are still in flight.
    FenceBeforeDrain,
    /// A snapshot of a shared volume is sealed before the forwarders have confirmed the replies to
    /// its writes, so a forwarder may still resend one of those writes.
    SealBeforeConfirm,
    /// A write is acknowledged without the joiner.
    H1AckWithoutJoiner,
    /// A write is acknowledged although one of its targets has not replied.
    AckWithoutAll,
    /// The head counts replies instead of members, so a member that received a resend counts twice.
    DuplicateCounted,
    /// A new head keeps the members' lists of unfinished writes when the PG's view changes during
    /// its takeover, instead of collecting them again.
    H2RepliesOutliveEpoch,
    /// A new head does not ask the joiner for its unfinished writes during the takeover.
    H3JoinerLeftOut,
    /// A resync copies only the blocks that the source has written since the joiner left, and
    /// ignores the unfinished writes that the joiner itself holds.
    H4StampsOnly,
    /// A resync omits the writes of the first epoch after the member left.
    ResyncSkipsAnEpoch,
    /// A member acknowledges a new stamp without storing it.
    H5StampNotStored,
    /// A head keeps the acknowledgements of a write when the PG's epoch changes, instead of
    /// resending the write to all members.
    H6AcksAcrossEpochs,
    /// A joiner advances its watermark while it still holds unsettled writes from before its
    /// resync, which marks those writes as complete.
    H7JoinerMovesWatermark,
    /// A new head sends its watermark while it is still rewriting the previous head's unfinished
    /// writes, so the next takeover may miss them.
    H8WatermarkInRollForward,
    /// A joiner resumes a resync under the same epoch after a restart.
    H9ResyncOutlivesRestart,
    /// A resync completes although its source left the in-sync set.
    H10SourceLeaves,
    /// A resync starts without installing the source's head epochs.
    H11ResyncWithoutHeadEpochs,
    /// A copied block overwrites a live write.
    H12CopyOverwritesLiveWrite,
    /// A head without a lease asks only the in-sync members to confirm that it is still current
    /// before it completes a read, and omits the joiner.
    H13ConfirmWithoutJoiner,
    /// A takeover rewrites an unfinished block under the previous head's epoch, instead of under its own.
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
    /// A new head does not rewrite the previous head's unfinished writes to all replicas.
    NoRollForward,
    /// An old image of a disk is accepted as current.
    RollbackUnnoticed,
    /// A peer counts the duration of its lease from the arrival of the leader's reply, instead of
    /// from the sending of its request.
    LeaseFromReply,
    /// A head is granted while the previous head's lease is still valid.
    LeaseExpiryNotAwaited,
    /// Removing a member from a PG's in-sync set does not raise the PG's epoch.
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
    /// The watermark, below which all writes must be complete, advances past writes in flight.
    WatermarkTooHigh,
    /// A joiner accepts client writes that are meant for another resync than its current one.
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
    /// A peer marks its store as unfit, so that it will be reformatted, although the other replicas
    /// of the store's data are unreachable.
    ReformatWithoutSources,
    /// A store is reformatted although a PG could not evict it.
    ReformatBeforeEviction,
    /// A damaged store is marked unfit although it has the last replica of a PG.
    DamagedLastReplicaMarked,
    /// The log of a reformatted store starts from the beginning.
    NewLogBelowOld,
    /// A peer reports a store that fails to open as lost, without first probing the other replicas of its data.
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
    /// A peer's heads serve reads for the whole duration of its session, instead of only during the
    /// shorter read lease.
    ReadsUnderSession,
    /// A virtual peer serves clients on other machines under its lease, although its clock may have
    /// stopped (rule 56).
    StoppedClockTrusted,
    /// The leader ignores the long leases that were granted before the cluster reached level 3.
    LongLeasesForgotten,
    /// A voter that lost its log votes again.
    LostLogVotes,
    /// A peer that lost its log asks for its vote without rebuilding the log (rule 61).
    VoteRestoredWithoutLog,
    /// A head is granted without checking the attachment's generation or peer.
    GenerationUnchecked,
    /// A peer uses a renewed lease before its cluster state shows which of its volumes were given
    /// to other peers meanwhile.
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
    /// A corrupt write that was never acknowledged replaces the block on a replica that returns.
    UnacknowledgedWriteKept,
    /// A corrupt write is dropped although it may have been acknowledged without the returning replica.
    FallbackIgnoresStamp,
    /// A member forgets which write a takeover has declared lost, so it cannot drop that write later.
    GivenUpWriteForgotten,
    /// A cluster recovery does not skip PG epochs.
    EpochsNotSkipped,
    /// A cluster recovery does not skip IDs, so it reuses those of volumes unknown to the surviving voter.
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
    /// The leader evicts the other members of a PG in favour of one that is not verified yet.
    UnverifiedReplicaLeftAlone,
    /// An eviction relies on a replica whose own eviction is in the log, but not applied yet.
    EvictionsOverlap,
    /// A peer announces the log positions of its stores only when they open and close.
    PositionNotAnnounced,
    /// A process that was resumed from a snapshot of its memory keeps serving.
    ResumedPeerContinues,
    /// One of two voters continues alone after a start, without having reached the other.
    RestartedVoterContinues,
    /// A voter that starts as the only one continues without a confirmation that its log is current.
    LoneVoterNotConfirmed,
    /// A voter that is vouched for does not ask the storage whether it was given up.
    VouchOverridesStorage,
    /// A voter is vouched for although it has seen a newer state than its log has.
    OutdatedPeerVouched,
    /// A voter follows a leader that lacks its committed entries, because most voters were restored.
    RolledBackLeaderFollowed,
    /// A voter compares a leader's entries with those that it has written, and not with their replacements.
    UnwrittenEntriesIgnored,
    /// A peer notices restored voters only by the entries in its log and by the index of a grant.
    TimelinesNotCompared,
    /// A recovered cluster does not record its incarnation at the tie-breaker.
    RecoveryNotRecorded,
    /// A disk without two intact headers of the cluster state serves after a recovery.
    UnknownStateTrusted,
    /// The stale replicas on a disk that reports late after a recovery keep their recorded rank.
    LateReplicaNotRanked,
    /// A restarted replica stays in sync because its versions match those of a member that kept
    /// running. A match proves nothing while a head is writing.
    CurrentReplicaIgnored,
    /// Members that restart together stay in sync whatever their versions are.
    VersionsNotCompared,
    /// A resync copies only the writes since the member was last in sync, although its store was
    /// restored from a disk image taken during an earlier resync, and may lack older writes.
    PartialReplicaTrusted,
    /// A restored store runs a resync again under an epoch that it has forgotten.
    RestoredJoinResumed,
    /// A second process is accepted under a peer's identity, although the first process still
    /// responds at that peer's address.
    CloneAccepted,
    /// A process at another address replaces an unreachable one that may still hold a lease.
    SilenceNotAwaited,
    /// A member that has finished its resync ignores the head's watermark for an idle PG until the
    /// member receives the view that lists it as in sync.
    SettleAwaitsView,
    /// A scrub repairs a chunk that was written after it was compared.
    AuditOverwritesWrite,
    /// A scrub repairs a chunk from a write that may not be complete.
    AuditOfUnsettledChunk,
    /// A scrub asks no third replica if two have different data under equal versions.
    AuditWithoutVote,
    /// A parity check does not name the member whose shard explains a mismatch.
    OddShardNotNamed,
    /// A member forgets a difference between replicas if the check that follows it fails.
    SuspicionDropped,
    /// A member serves a block in which the replicas are known to differ.
    DisputedBlockServed,
    /// A sweep gives such a block up, which discards both of its versions.
    DisputedBlockGivenUp,
    /// A merge that waits for such a block holds up the merge that would overwrite it.
    StuckMergeKeepsTurn,
    /// A member serves such a block if it is read through several layers.
    DisputeIgnoredInChain,
    /// A member serves such a block unless it has found the difference itself, in this run.
    ListedDisputeIgnored,
    /// A dispute ends as soon as the member with the other version is out of sync.
    DisputeEndsWithoutAbsentMember,
    /// A new leader receives no report about a disk until a head repeats it.
    ReportsNotResent,
    /// A peer without a vote waits for a lost poll to time out, although a grant shows that it is behind.
    LostPollAwaited,
    /// A replica continues to serve after a scrub has found that it lost writes.
    OutdatedReplicaServes,
    /// The resync of a replica that has lost writes copies only what changed since its eviction.
    OutdatedReplicaCatchesUp,
    /// A member commits a shard without waiting for the watermark.
    CommittedAtOnce,
    /// A member delays the commit of a duplicate erasure-coded write until the store has made it
    /// durable. The late commit then removes the next write of the same rows.
    CommitAfterNextWrite,
    /// A row is written again before the watermark has passed its last write.
    RowWrittenBeforeCommit,
    /// A partial write leaves the rest of its row in a lower layer.
    RowSpansLayers,
    /// A head fails an erasure-coded write for which one member has no space, without sending the
    /// void that withdraws the write from the other members.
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
    /// A restarted store receives the views of its PGs at once, but the space reservations of thick
    /// volumes only when those change.
    ReservationAfterView,
    /// A request without data overtakes the queued requests of its volume.
    SchedulerReorders,
    /// A volume's I/O limits continue to throttle the writes for which a snapshot is waiting.
    ThrottleUnderLock,
    /// A volume is taken out of the recycle bin although its purge has begun.
    RestoreAfterPurge,
    /// A read takes the fast path straight to the store, although an uncommitted erasure-coded
    /// write has replaced the shard that it reads.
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
    /// Withdrawing a restricted client's access to a volume does not fence the client's attachment.
    WithdrawalWithoutFence,
    /// A head accepts writes under a read-only grant.
    ReadOnlyGrantWrites,
    /// One of two voters claims the tie-breaker as early as if it had its whole site on its side,
    /// although it reaches no other peer.
    IsolatedVoterClaimsFirst,
    /// A late duplicate of an erasure-coded write is accepted after the head has withdrawn that
    /// write, and replaces the withdrawal.
    VoidWithoutTrace,
    /// A joiner does not copy a row for which it has received only the withdrawal of a write, as if
    /// a client had written that row.
    VoidCountsAsLive,
    /// Reads return the committed shard although a write is pending.
    PendingNotRead,
    /// A member ignores its pending shards after a start.
    PendingForgotten,
    /// A takeover withdraws an uncommitted erasure-coded write although k members have it, so that
    /// it may have been acknowledged.
    PendingAlwaysVoided,
    /// A takeover treats pending shard writes as unfinished even if a member's watermark shows that
    /// they are complete.
    TakeoverIgnoresWatermarks,
    /// A decoded block of a row that was never written hides the ancestors.
    AbsentDecodedAsZero,
    /// The extent list of an erasure-coded PG comes from one member.
    ExtentsOfOneShard,
    /// A joiner copies only the rows that its first source lists.
    OneSourceListed,
    /// The source of a resync omits its uncommitted erasure-coded writes from its lists of blocks to copy.
    PendingNotListed,
    /// The source of a resync returns only its committed shards, and hides the pending ones.
    PendingHiddenFromJoiner,
    /// A joiner does not copy the uncommitted erasure-coded writes that all of its sources have.
    PendingNotCopied,
    /// A joiner does not adopt the watermarks in its sources' replies.
    SourceWatermarkIgnored,
    /// A joiner treats a source's pending write as committed because of a watermark that is newer
    /// than the source's reply, although the write may have been withdrawn in between.
    CopiedUnderOtherWatermark,
    /// After the operator has accepted data loss in an erasure-coded PG, a joiner ignores the
    /// uncommitted writes on the remaining members, so a takeover withdraws them.
    SalvageDropsPending,
    /// A salvage records no lost range, so a row of which no remaining shard has a trace reads as zeros.
    SalvageReadsZeros,
    /// A stale member that joins a salvage keeps the rows whose change no remaining shard would show.
    SalvageKeepsUnprovenRows,
    /// A stale member that returns after a salvage copies only the rows that others list as changed.
    StaleShardOutlivesSalvage,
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
    /// Before a change of policy, a head starts new requests after it has reported that none is in flight.
    WritesDuringDrain,
    /// Before a change of policy, a head reports that no request is in flight although its takeover
    /// is not complete.
    DrainBeforeTakeover,
    /// A block that was lost with its PG reads as zeros.
    LostRangeReadsZeros,
    /// A head keeps the watermark of a PG that has restarted empty.
    WatermarkOutlivesLoss,
    /// A head continues a sweep that is no longer ordered.
    PausedSweepContinues,
    /// A store applies the free-space limit for client writes to the writes of a merge or a flatten.
    SweepWritesAsClient,
    /// A merge of two snapshot layers drops the mark of a lost block, so that a read returns the
    /// block's older data instead of an error.
    LostBlockSkipped,
    /// A flatten writes zeros to the lost blocks of a row that extends beyond the lost range.
    PartlyLostRowZeroed,
    /// Blocks beyond the end of the volume count as lost.
    LostBeyondEnd,
    /// When the reversal of a policy change ends, a read in flight skips the old layer, which has
    /// just changed from an ancestor into the volume's own lowest layer.
    ReadMissesNewBottom,
    /// A Raft member without a leader keeps polling a peer that has none either.
    LeaderlessPeersPollEachOther,
    /// A write is repeated without end if a full member holds the same data in compressed form.
    RefusedSameDataRepeated,
    /// A shard without a checksum is repaired from a row that is being written.
    RepairFromChangingRow,
    /// A sweep treats a block as lost at the first read error, instead of retrying until a timeout.
    BlockGivenUpAtOnce,
    /// A sweep gives up a block that a member which is out of sync may have.
    BlockGivenUpWhileDegraded,
    /// A peer does not probe its paths when a connection stops responding, so only the next
    /// periodic probes detect the failure.
    SilenceIgnored,
    /// A path is marked down although no other path answers.
    DownWithoutComparison,
    /// A path is marked down because another path has answered a probe, although that probe was
    /// sent before the one that failed.
    DownByOldAnswer,
    /// A failed network path is used again as soon as it answers one probe, without a hold-down time.
    NoHoldDown,
    /// The time for which a network path must answer before it is used again does not grow when the
    /// path fails repeatedly.
    HoldDownConstant,
    /// A peer does not try to reach another peer through a third one when all direct paths have failed.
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
    /// The leader counts a failure report against a disk, although only the link between the
    /// reporter and the disk's peer has failed.
    ReportsAcrossSplitCount,
    /// After a network partition, the leader keeps the side (a set of peers that reach each other)
    /// that can serve less data, and excludes the other peers.
    WorseSideKept,
    /// When the link between two peers fails, the leader chooses which of them to exclude, although
    /// one of them may be dead.
    SideChosenWithoutContact,
    /// After a network partition, the leader chooses which peers to exclude before it knows whether
    /// the idle links have failed too.
    IdleLinksNotProbed,
    /// A head does not report a disconnected member to the leader, although a restarted member
    /// refuses all requests until the disconnected one is evicted.
    AbsentMemberNotReported,
    /// A peer that was excluded for its faulty links is readmitted after a fixed time, whatever the
    /// state of those links.
    ExclusionEndsByTimer,
    /// A peer that is excluded because of its faulty links keeps the leadership.
    ExcludedLeaderStays,
    /// A leader that is being removed hands the leadership to an excluded peer.
    ExcludedPeerSucceeds,
    /// The reconciler starts resyncs to an excluded peer.
    ExcludedPeerResynced,
    /// A peer is not excluded from replication although all of its network paths are impaired.
    BadPortIgnored,
    /// A peer's faulty network port is recognized only if most other peers have noticed it.
    BadPortNeedsMajority,
    /// The leader chooses which peers to exclude while the links of a peer are still returning one by one.
    SideChosenWhileLinksReturn,
    /// A head reads from a replica in another zone, although its own zone has one.
    DistantReplicaRead,
    /// A resync copies from another zone, although its own zone has a source.
    DistantSourceChosen,
    /// A leader that cannot reach another zone does not hand over to the witness.
    SplitDecidedByLeadersZone,
    /// After a partition of a stretch cluster, the leader chooses the peers to keep by the
    /// individual links that it knows of, and not by whole zones.
    ZoneDivided,
    /// The leader blames a peer's network port, even if all of the peer's impaired links lead into one other zone.
    ZoneLinkTakenForPort,
    /// After a network partition, the leader ignores the preferred zone when it chooses which peers to keep.
    PreferredZoneIgnored,
    /// The peers of a silent zone are evicted only after failed probes or their leases.
    SilentZoneAwaited,
    /// A leader that has lost its majority proposes to exclude a silent zone.
    ZoneExcludedWithoutMajority,
    /// A head does not report an unresponsive member to the leader if the only requests that time
    /// out are read confirmations.
    SilentConfirmerNotReported,
    /// A member that has deleted a layer reports its shards as absent instead of refusing the read,
    /// so a parity check compares them with the shards that other members still hold.
    DeletedShardsReturned,
    /// A repair keeps waiting for the joiner of a join that has ended.
    RepairWaitsForFormerJoiner,
    /// A non-voting peer that has no reachable leader does not switch to the new leader that
    /// requests its link report.
    AskingLeaderIgnored,
    /// A voter forgets across a restart that it has lost a tie-break.
    LostClaimForgotten,
    /// A peer does not recreate the record of a tie-break's winner when that record is missing from
    /// the tie-breaker's storage.
    RecordNotRepaired,
    /// The voters of a zone that is lost are never removed.
    LostZoneKeepsVotes,
    /// A voter that is down is removed only after its successor has become a voter.
    DeadVoterRemovedLast,
    /// Two zones with a tie-breaker keep an odd number of voters.
    TwoSitesKeepMajority,
    /// A peer becomes one of two voters before its replicas are in sync.
    VotesWithoutData,
    /// A leader that continues alone after a tie-break does not attribute an impaired link to the
    /// other peer's network port, so that peer is not excluded.
    FlappingVoterReturns,
    /// The proposal that begins a new tie-break generation restores the tie-breaker's credentials
    /// from before a rotation of the authority's key.
    OldCredentialsProposed,
    /// One of two voters continues alone without recording a new branch of the cluster's history,
    /// by which peers would detect that both voters have continued.
    ContinuationWithoutBranch,
    /// When two voters lose contact, the voter whose side can serve less data claims the
    /// tie-breaker without the delay that lets the other voter win.
    VotersRaceUnranked,
    /// The leader excludes the peers on one side of a slow or lossy link, although the peers that
    /// it keeps have less current data.
    BetterSideExcluded,
    /// The leader counts the replicas of excluded peers when it checks whether enough replicas
    /// remain to evict a slow peer.
    ExcludedReplicasCount,
    /// An impaired link between a site and the witness is blamed on a peer's network port.
    WitnessLinkTakenForPort,
    /// The leader waits for a second of failed probes for every disk of an unresponsive peer,
    /// although probes have already proved the failure of one of that peer's disks.
    GonePeerProvedPerDisk,
    /// A peer whose network port fails again is excluded only once a head has reported it, instead of at once.
    RelapseAwaitsReport,
    /// A peer that may only be slow is evicted from a PG that cannot be written without it.
    NeededReplicaEvictedEarly,
    /// The leader does not choose again between the sides of a network partition when the side that
    /// it kept loses its up-to-date replicas.
    ChoiceNeverRevised,
    /// When the leader chooses again which peers to keep after a partition, it readmits a peer
    /// whose links are still down.
    RevisionReadmitsSevered,
    /// The leader evicts the excluded side of a partition although that side has more current data,
    /// before it has chosen the side again.
    BetterSideEvictedEarly,
    /// The leader evicts the excluded side of a partition from some PGs while a stalled store of
    /// the other side prevents that in the rest.
    SideEvictedInPart,
    /// A leader that has lost contact with its quorum evicts the peers that fail its probes.
    IsolatedLeaderEvicts,
    /// An excluded peer takes the place of a joiner that is not excluded.
    ExcludedPeerJoinsFirst,
    /// An iSCSI gateway sends a write although the initiator has not answered a recent ping (rule G5).
    WriteWithoutPing,
    /// An iSCSI gateway measures how recent a ping is from the arrival of its answer, not from its
    /// sending (rule G5).
    FreshFromPingArrival,
    /// The admission (the component in front of a shared volume's head) accepts a gateway's write
    /// whose timestamp has expired (rule G6).
    StampIgnored,
    /// A new head that has refused a resent write for its expired timestamp starts serving, instead
    /// of waiting until the forwarder resends or cancels that write (rule G6).
    StaleOpensBarrier,
    /// A forwarder ignores the cancellation of a write, and keeps resending it (rule G7).
    AbortedWriteResent,
    /// The head's peer checks whether a gateway's write is based on the current SCSI reservations
    /// when the write arrives, instead of when it gets its lock (rule G10).
    GuardAtArrival,
    /// A gateway reports a reservation conflict from its own copy of the reservations, without
    /// checking that this copy is current (rule G10).
    ConflictNotValidated,
    /// A change of the SCSI reservations is committed while other requests run (rule G11).
    ChangeWithoutLock,
    /// A change of the SCSI reservations that a gateway resends is not recognized as already committed (rule G12).
    ChangeReplayed,
    /// A gateway ignores the task aborts that other gateways have ordered through the cluster state (rule G13).
    AbortOnlyLocal,
    /// After a COMPARE AND WRITE has matched, a forwarder resends its comparison instead of its write (rule G14).
    CompareReplayed,
    /// A new head does not lock decided writes (the write step of a COMPARE AND WRITE that has
    /// matched) before all other writes (rule G12).
    DecidedNotFirst,
    /// The admission validates a gateway's response that is based on the volume's size from before
    /// a resize (rule G10).
    SizeNotChecked,
    /// A gateway without a lease keeps its iSCSI sessions open, although none of its probe reads of
    /// the volume completes (rule G17).
    CutOffGatewayServes,
    /// A gateway without a lease closes its iSCSI sessions, although its probe reads of the volume
    /// complete (rule G17).
    ServedProbeIgnored,
    /// A client reads a range that a restore has not written yet (rule P1).
    MissingRangeRead,
    /// A client writes a range that a restore has yet to write (rule P1).
    MissingRangeWritten,
    /// A head accepts the writes of an earlier attempt of a restore (rule P2).
    SupersededFillAccepted,
    /// A head lets a restore write a range that belongs to the clients (rule P2).
    PresentRangeFilled,
    /// A head accepts the writes of a restore before it has a current chain (rule P2).
    FillBeforeGrant,
    /// A block status shows a range that has not been restored yet as a hole (rule P3).
    MissingRangeIsHole,
    /// A request overtakes an overlapping one that waits for a restore (rule P4).
    WaitingRequestOvertaken,
    /// A request overtakes a write of a restore that is still in flight (rule P4).
    FillOvertaken,
    /// A cancellation undoes a restore whose volume a client has used (rule P5).
    UsedRestoreUndone,
    /// A restore with clients continues from a recovered cluster state (rule P6).
    FillContinuesAfterRecovery,
    /// An attempt of a restore from before a recovery of the cluster may still write (rule P6).
    AttemptOutlivesRecovery,
    /// A client writes before the disks have saved that the volume has had one (rule P7).
    FirstUseNotWrittenAhead,
    /// A restore deposes the head of an attachment whose peer only seems to be down (rule P8).
    FillDeposesClient,
}
