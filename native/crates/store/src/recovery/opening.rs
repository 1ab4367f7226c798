//! From a store that was found to one that serves: its run begins with a record of its own.

use std::ops::Deref;

use bytes::Bytes;

use crate::admission::OPEN_CELLS;
use crate::batch::{BatchDraft, LogKind};
use crate::data_record::DataRecord;
use crate::io::{DiskIo, IoError, IoId};
use crate::store::Store;
use crate::task::{Disk, DiskTask};

/// A store as it lies on its disk. NOTHING WAS WRITTEN: whoever opens a disk in vain, however often,
/// leaves its log as long as it was, and an older image stays an older one (docs/internals/protocol.md, "Disks
/// that fail").
pub struct Found {
    pub(super) store: Box<Store>,
    pub(super) ends_in_open: bool,
}

impl Found {
    /// Once nobody knows of a newer state of this disk.
    pub fn begin(self) -> Opening {
        Opening(DiskTask::new(|disk| async move { begin(disk, self).await }))
    }
}

impl Deref for Found {
    type Target = Store;

    fn deref(&self) -> &Store {
        &self.store
    }
}

/// The first record of a run under way: drive it like a `Recovery`.
pub struct Opening(DiskTask<Result<Box<Store>, IoError>>);

impl Opening {
    pub fn poll(&mut self) -> Option<DiskIo> {
        self.0.poll()
    }

    pub fn on_io(&mut self, id: IoId, result: Result<Option<Bytes>, IoError>) {
        self.0.on_io(id, result);
    }

    pub fn take(&mut self) -> Option<Result<Box<Store>, IoError>> {
        self.0.take()
    }
}

/// BEFORE IT SERVES: a record of this start overwrites whatever was torn behind the log's end, so that
/// no later start can take it for whole. One that a start left there already will do if the log is
/// full to the brim.
async fn begin(disk: Disk, found: Found) -> Result<Box<Store>, IoError> {
    let Found { mut store, ends_in_open } = found;
    if store.data_log.room() > 1 || !ends_in_open {
        append_open(&disk, &mut store).await?;
    }
    Ok(store)
}

/// IT TAKES MORE OF THE LOG THAN ANY BATCH THAT WAS IN FLIGHT, though it writes one cell. An image of the run before may
/// hold such a batch, and a crash may have taken it from the disk later. Such an image has to end before this run begins,
/// or it would pass for the newest state of the disk. No batch is as long as a batch may be, and none takes the last
/// cells, which are for starts alone: when only those are left, nothing was in flight, and each start takes one.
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
