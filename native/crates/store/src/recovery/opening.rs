//! The last step of opening a store: writes the `Open` record with which every start begins.
//!
//! The runtime runs it only after the cluster has confirmed that the disk was not rolled back.

use std::ops::Deref;

use bytes::Bytes;

use crate::error::Damage;
use crate::io::{DiskIo, IoError, IoId};
use crate::ondisk::batch::{BatchDraft, LogKind};
use crate::ondisk::data_record::DataRecord;
use crate::read_only::ReadOnlyStore;
use crate::store::Store;
use crate::task::{Disk, DiskTask};
use crate::write::admission::OPEN_CELLS;

/// A recovered store that does not serve yet. It dereferences to [`Store`] for queries.
///
/// Nothing has been written so far. Failed attempts to open a disk therefore never lengthen its
/// log, and a rolled-back disk stays recognizable (docs/internals/protocol.md, "Disks that fail").
pub struct RecoveredStore {
    pub(super) store: Box<Store>,
    pub(super) ends_in_open: bool,
    pub(super) log_damage: Option<Damage>,
}

impl RecoveredStore {
    /// Starts writing the `Open` record. Call this only if no newer state of this disk is known.
    ///
    /// # Panics
    /// If the store has [`Self::log_damage`].
    pub fn begin(self) -> Opening {
        assert!(self.log_damage.is_none(), "a salvaged store is never written");
        Opening(DiskTask::new(|disk| async move { begin(disk, self).await }))
    }

    /// Returns the damage at which [`Recovery::salvage`](crate::Recovery::salvage) has cut a log.
    pub fn log_damage(&self) -> Option<Damage> {
        self.log_damage
    }

    /// Returns the store for reading only.
    pub fn read_only(self) -> ReadOnlyStore {
        ReadOnlyStore(self.store)
    }
}

impl Deref for RecoveredStore {
    type Target = Store;

    fn deref(&self) -> &Store {
        &self.store
    }
}

/// The write of the `Open` record in progress. Drive it like a [`Recovery`](crate::Recovery).
pub struct Opening(DiskTask<Result<Box<Store>, IoError>>);

impl Opening {
    /// Returns the next disk command, or `None` until another command completes.
    pub fn poll(&mut self) -> Option<DiskIo> {
        self.0.poll()
    }

    /// Completes a command that [`Self::poll`] returned.
    pub fn on_io(&mut self, id: IoId, result: Result<Option<Bytes>, IoError>) {
        self.0.on_io(id, result);
    }

    /// Returns the store, ready to serve, or the write error, once the write has finished.
    pub fn take(&mut self) -> Option<Result<Box<Store>, IoError>> {
        self.0.take()
    }
}

/// Overwrites any torn batch at the end of the log, so that no later start can accept it. If the
/// log is completely full, the `Open` record of an earlier start serves that purpose.
async fn begin(disk: Disk, found: RecoveredStore) -> Result<Box<Store>, IoError> {
    let RecoveredStore { mut store, ends_in_open, .. } = found;
    if store.data_log.room() > 1 || !ends_in_open {
        append_open(&disk, &mut store).await?;
    }
    Ok(store)
}

/// Appends an `Open` batch that spans more of the log than any batch that could have been in
/// flight, although only its header is written.
///
/// A disk image from before this start may contain a batch that the disk itself later lost in a
/// crash. That image must end before this start's position, or it would appear to be the newest
/// state. Ordinary batches are shorter than the maximum and never use the last `OPEN_CELLS`. When
/// only those are left, nothing was in flight, and each start uses one.
async fn append_open(disk: &Disk, store: &mut Store) -> Result<(), IoError> {
    let before_last = (store.data_log.room() + 1).saturating_sub(OPEN_CELLS);
    let cells = store.data_log.batch_cells_max().min(before_last).max(1);
    let mut records = Vec::new();
    DataRecord::Open { start_id: store.start_id }.encode(&mut records);
    let batch = BatchDraft {
        kind: LogKind::Data,
        at: store.data_log.head,
        start_id: store.start_id,
        other_head: store.meta_log.head.lsn,
        store_uuid: &store.identity.store_uuid,
        data_cells: cells as u32 - 1,
        record_count: 1,
        records: &records,
    };
    let (header, next) = batch.encode(store.seal);
    for (offset, bufs) in store.data_log.split(store.data_log.head.lsn, vec![header]) {
        disk.write(offset, bufs, true).await?;
    }
    store.data_log.head = next;
    Ok(())
}
