//! The deliberate bugs of the store, for mutation testing (see `shoal_types::mutant!`).
//!
//! Tests enable one at a time to prove that the crash and model checks catch it. Outside of test
//! builds `is_enabled` is constantly `false`, and the compiler removes them.

/// A deliberate bug that a test can enable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A released cell is reused while a live log record still references it.
    FreeNamed,
    /// Folded data is not synced before the metadata log references it.
    NoSyncBeforeSet,
    /// A fold logs the new tail before its index entries.
    TailEarly,
    /// A page's new image overwrites the one that the newest root references.
    PageInPlace,
    /// The root is written before its pages are synced.
    RootBeforePages,
    /// The record of a direct write does not wait until the data is durable.
    DirectNotDurable,
    /// Recovery accepts a batch without checking its link to the previous one.
    NoChain,
    /// Recovery accepts a batch without verifying its inline blocks.
    NoDataCrc,
    /// A fold advances the tail without logging the changed table rows.
    NoTables,
    /// Ops are acknowledged when their batch is issued, before it is durable.
    AckEarly,
    /// Replay of a direct write claims cells that the index already owns.
    ReplayOwned,
    /// Recovery reads the disk without syncing it first.
    NoSyncAtStart,
    /// A fold advances the tail to the end of the log instead of to its cut.
    TailTooFar,
    /// A fold advances the log's tail although a write that has replaced some of the folded blocks,
    /// which the fold therefore skipped, is not durable yet.
    TailUnwaiting,
    /// A fold merges the versions of blocks above the watermark.
    FoldAboveWatermark,
    /// A lookup ignores a removal in the overlay, and finds the entry in its page.
    OverlaySkipped,
    /// A checkpoint drops changes from the overlay that it has not merged.
    UnmergedChangeDropped,
    /// A root names the metadata log's position at the checkpoint's end instead of its start.
    RootNamesLaterPosition,
    /// A freed cell stays in the stored free map.
    FreedCellNotLogged,
    /// The range of an unreadable index page reads as unwritten.
    BadPageReadsAbsent,
    /// A fold syncs the log device instead of the disk that it has written.
    SyncOnWrongDevice,
    /// Cells are allocated while their discard is in flight.
    DiscardedCellsAllocated,
    /// A late write is applied without its index page, and replaces newer data.
    LateWriteSkipsPage,
    /// An overwrite reserves no cell even if an earlier op is about to release the block's cell.
    OverCommit,
    /// The cell of an uncommitted erasure-coded shard is freed, although the shard's commit has
    /// taken that cell over.
    MovedCellReleased,
    /// A commit takes over a cell that the running fold is moving to the index.
    FoldedCellMoved,
    /// The commit of an erasure-coded shard refers to the shard's data in the log, although the
    /// running fold is removing that record from the log.
    RenamedAcrossCut,
    /// A fold cuts the log between an erasure-coded shard's data and the batch in flight that
    /// commits the shard by referring to that data.
    CutBeforeRename,
    /// A fold does not wait until the batch before its cut is durable.
    FoldBeforeDurable,
    /// A read that bypasses the store's thread ignores the ops on its blocks that are not durable
    /// yet.
    PlannedReadOvertakes,
    /// A discard that finds only absent blocks does not record its version.
    ClearForgetsVersion,
    /// The pack job frees the old cells before the new entry is durable.
    PackFreesBeforeDurable,
    /// The pack job logs an entry before its pieces are synced.
    PackNotSynced,
    /// A chunk is packed although a write has counted on overwriting its cells.
    PackIgnoresOverwrite,
    /// An overwrite of a packed block reserves no cell.
    PackedCountsAsCell,
    /// An undo of a write to packed blocks may not use the reserve.
    UndoWithoutReserve,
    /// A wipe leaves the free part of the data log as it is.
    WipeSkipsLog,
    /// Cells are allocated while a wipe is overwriting them.
    WipedCellsAllocated,
    /// A batch is appended to the part of the log that a wipe is overwriting.
    WipedLogAppended,
}

#[cfg(test)]
thread_local! {
    static ENABLED: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

/// Enables one mutant on the current thread, or disables all with `None`.
#[cfg(test)]
pub fn enable(mutant: Option<Mutant>) {
    ENABLED.set(mutant);
}

#[cfg(test)]
pub fn is_enabled(mutant: Mutant) -> bool {
    ENABLED.get() == Some(mutant)
}

#[cfg(not(test))]
#[inline(always)]
pub const fn is_enabled(_mutant: Mutant) -> bool {
    false
}
