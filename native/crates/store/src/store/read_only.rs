//! A recovered store that answers reads and lists, and never writes. `shoal rescue` uses it.
//!
//! It skips the `Open` record, and never advances a fold, a purge or a checkpoint. Its logs therefore
//! stay in memory as recovery has replayed them.

use std::ops::Deref;

use bytes::Bytes;
use shoal_types::{StoreError, StoreOp, StoreReply};

use crate::io::{DiskIo, IoError, IoKind, Output};
use crate::store::Store;

/// A store whose disk is only read. It dereferences to [`Store`] for queries.
pub struct ReadOnlyStore(pub(crate) Box<Store>);

impl ReadOnlyStore {
    /// Runs a read or a list to its end. `read` takes the offset and the length of an
    /// [`IoKind::Read`]. Failed reads are retried without a pause.
    ///
    /// # Errors
    /// [`StoreError::Unsupported`] if `op` would change the store, or the error of the op.
    pub fn run(
        &mut self,
        op: StoreOp,
        mut read: impl FnMut(u64, u64) -> Result<Bytes, IoError>,
    ) -> Result<StoreReply, StoreError> {
        if !is_query(&op) {
            return Err(StoreError::Unsupported);
        }
        let store = &mut self.0;
        store.submit(0, op);
        loop {
            match store.poll_reads() {
                Some(Output::Done { result, .. }) => return result,
                Some(Output::Io(DiskIo { id, kind: IoKind::Read { offset, len } })) => {
                    store.on_io(id, read(offset, len).map(Some));
                }
                Some(Output::Io(_)) => unreachable!("a query issues only reads"),
                Some(Output::More) => {}
                None => {
                    let retry_at = store.index_reads.retry_at();
                    store.tick(retry_at.expect("an unfinished query waits for a retry"));
                }
            }
        }
    }
}

impl Deref for ReadOnlyStore {
    type Target = Store;

    fn deref(&self) -> &Store {
        &self.0
    }
}

fn is_query(op: &StoreOp) -> bool {
    matches!(
        op,
        StoreOp::Read { .. }
            | StoreOp::ReadVersioned { .. }
            | StoreOp::Describe { .. }
            | StoreOp::Resolve { .. }
            | StoreOp::ListAreas { .. }
    )
}
