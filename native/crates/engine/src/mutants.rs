//! Bugs planted on purpose, each a rule left out; compiled only with the feature `mutants`, and
//! switched on per thread. The simulator must find them: else it would not find real ones.

/// Names as in docs/internals/protocol.md, "What goes wrong".
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mutant {
    /// A write is acknowledged without the joiner.
    H1AckWithoutJoiner,
    /// A write is acknowledged while one of its targets has not answered.
    AckWithoutAll,
    /// Answers are counted, not members: one that was asked twice counts twice.
    DuplicateCounted,
    /// Collected answers outlive a change of the view.
    H2RepliesOutliveEpoch,
    /// The joiner is left out of the collect round.
    H3JoinerLeftOut,
    /// A resync goes by stamps alone.
    H4StampsOnly,
    /// A resync leaves out what was written in the first epoch without the member.
    ResyncSkipsAnEpoch,
    /// A new stamp is acknowledged and not stored.
    H5StampNotStored,
    /// Acknowledgements count across epochs.
    H6AcksAcrossEpochs,
    /// A joiner with leftovers moves its watermark.
    H7JoinerMovesWatermark,
    /// The watermark of the new head is told during roll-forward.
    H8WatermarkInRollForward,
    /// A joiner goes on in the session of before its restart.
    H9ResyncOutlivesRestart,
    /// The source may leave while it is copied from.
    H10SourceLeaves,
    /// A session begins without the source's heads.
    H11ResyncWithoutHeadEpochs,
    /// Copies go over live writes.
    H12CopyOverwritesLiveWrite,
    /// Reads are confirmed by the in-sync members alone.
    H13ConfirmWithoutJoiner,
    /// A block is rolled forward under the version that it had.
    H14RollKeepsVersion,
    /// A joiner that is cancelled counts as having been in sync.
    H15OutAtOfJoiner,
    /// A wiped store comes back as if nothing had happened.
    H18WipeUnnoticed,
    /// The lease is not looked at.
    LeaseIgnored,
    /// Reads do not wait for writes of the same blocks.
    ReadPassesWrite,
    /// The member answers before the store is done.
    AckBeforeDurable,
    /// A member takes writes of an older PG epoch.
    StalePgAccepted,
    /// A member takes writes of an older head.
    StaleHeadAccepted,
    /// A write without room at one member is refused and left at the others.
    NoSpaceNotUndone,
    /// A write that a member refused for space is taken when it comes once more.
    RefusedWriteAccepted,
    /// Nothing is rolled forward.
    NoRollForward,
    /// An older image of a disk is taken for the disk.
    RollbackUnnoticed,
    /// The lease is counted from the reply.
    LeaseFromReply,
    /// A head is granted while the old one's lease still runs.
    LeaseExpiryNotAwaited,
    /// A removal does not raise the PG's epoch.
    RemovalWithoutEpoch,
    /// A resync's source is any other member.
    SourceNotInSync,
    /// A joiner is read from.
    JoinerServesReads,
    /// A resync passes over what is absent or zero at the source.
    DiscardsMissed,
    /// A volume is taken again under the same head epoch.
    SameHeadEpoch,
    /// Nobody compares bytes with their checksum.
    ChecksumIgnored,
    /// A failed write is acknowledged.
    WriteErrorIgnored,
    /// The watermark passes over writes in flight.
    WatermarkTooHigh,
    /// A joiner takes live writes of any session.
    JoinEpochUnchecked,
    /// Damage is told under a view that may be old.
    CorruptionUnderStaleView,
    /// Zeros leave no trace while somebody is away or joins.
    TombstonesSkipped,
    /// A fenced device is taken back under a later attachment of its peer.
    FencedDeviceReattached,
    /// The head of a fenced device is not given back.
    FencedHeadNotReleased,
    /// A dead session is restarted once, whatever the answer.
    JoinRestartedOnce,
    /// A leader grants leases without asking whether it still leads.
    LeaseUnconfirmed,
    /// A new leader does not wait for leases of the one before.
    OlderLeasesForgotten,
    /// A voter that lost its log votes again.
    LostLogVotes,
    /// A head is taken without comparing the attachment's generation or peer.
    GenerationUnchecked,
    /// A new lease counts before the state shows what was given away.
    GrantBeforeState,
    /// A sound voter is removed before one that lost its log.
    HealthyVoterRemovedFirst,
    /// A deleted volume's cells are never freed.
    DeletedLayerKept,
    /// Heads of a peer's earlier process are not given back.
    OrphanedHeadsKept,
    /// A block that others lost goes over the last good bytes.
    LostBlockOverwritesData,
    /// A recovery of the cluster skips no epochs of groups.
    EpochsNotSkipped,
    /// A recovery of the cluster skips no ids: those of volumes that the survivor never heard of are used again.
    IdsNotSkipped,
    /// After a recovery a copy counts that lacks what others have settled.
    StaleReplicaTrusted,
    /// A copy leaves without asking whether those that are left serve.
    EvictionWithoutProbe,
    /// A store that was made anew is written to by whoever takes it for an in-sync member.
    ReformattedStoreAdmitted,
    /// A block's checksum is of its bytes alone.
    CrcWithoutAddress,
}

impl Mutant {
    pub const ALL: [Self; 59] = [
        Self::H1AckWithoutJoiner,
        Self::AckWithoutAll,
        Self::DuplicateCounted,
        Self::H2RepliesOutliveEpoch,
        Self::H3JoinerLeftOut,
        Self::H4StampsOnly,
        Self::ResyncSkipsAnEpoch,
        Self::H5StampNotStored,
        Self::H6AcksAcrossEpochs,
        Self::H7JoinerMovesWatermark,
        Self::H8WatermarkInRollForward,
        Self::H9ResyncOutlivesRestart,
        Self::H10SourceLeaves,
        Self::H11ResyncWithoutHeadEpochs,
        Self::H12CopyOverwritesLiveWrite,
        Self::H13ConfirmWithoutJoiner,
        Self::H14RollKeepsVersion,
        Self::H15OutAtOfJoiner,
        Self::H18WipeUnnoticed,
        Self::LeaseIgnored,
        Self::ReadPassesWrite,
        Self::AckBeforeDurable,
        Self::StalePgAccepted,
        Self::StaleHeadAccepted,
        Self::NoSpaceNotUndone,
        Self::RefusedWriteAccepted,
        Self::NoRollForward,
        Self::RollbackUnnoticed,
        Self::LeaseFromReply,
        Self::LeaseExpiryNotAwaited,
        Self::RemovalWithoutEpoch,
        Self::SourceNotInSync,
        Self::JoinerServesReads,
        Self::DiscardsMissed,
        Self::SameHeadEpoch,
        Self::ChecksumIgnored,
        Self::WriteErrorIgnored,
        Self::WatermarkTooHigh,
        Self::JoinEpochUnchecked,
        Self::CorruptionUnderStaleView,
        Self::TombstonesSkipped,
        Self::FencedDeviceReattached,
        Self::FencedHeadNotReleased,
        Self::JoinRestartedOnce,
        Self::LeaseUnconfirmed,
        Self::OlderLeasesForgotten,
        Self::LostLogVotes,
        Self::GenerationUnchecked,
        Self::GrantBeforeState,
        Self::HealthyVoterRemovedFirst,
        Self::DeletedLayerKept,
        Self::OrphanedHeadsKept,
        Self::LostBlockOverwritesData,
        Self::EpochsNotSkipped,
        Self::IdsNotSkipped,
        Self::StaleReplicaTrusted,
        Self::EvictionWithoutProbe,
        Self::ReformattedStoreAdmitted,
        Self::CrcWithoutAddress,
    ];
}

#[cfg(feature = "mutants")]
thread_local! {
    static ENABLED: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

/// Switches one bug on in this thread, or all off.
#[cfg(feature = "mutants")]
pub fn enable(bug: Option<Mutant>) {
    ENABLED.with(|planted| planted.set(bug));
    shoal_types::mutants::enable(
        (bug == Some(Mutant::CrcWithoutAddress))
            .then_some(shoal_types::mutants::Mutant::CrcWithoutAddress),
    );
}

#[cfg(feature = "mutants")]
pub fn is_enabled(bug: Mutant) -> bool {
    ENABLED.with(|planted| planted.get() == Some(bug))
}

/// Without the feature there are no bugs, and nothing of this is left in the code.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn is_enabled(_bug: Mutant) -> bool {
    false
}
