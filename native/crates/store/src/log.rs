//! The data log and the metadata log. Each is a ring buffer that owns its live range and its one
//! batch in flight (docs/internals/store.md, rule 2).
//!
//! Commits append to the data log, and folds advance its tail. Jobs append to the metadata log, and
//! checkpoints advance its tail.

use bytes::Bytes;
use shoal_types::{invariant, mutant};

use crate::context::{Context, IoUse};
use crate::io::IoKind;
use crate::ondisk::batch::{BatchDraft, FIXED_BYTES, LogKind, LogPoint};
use crate::ondisk::layout::{CELL_BYTES, Region, batch_cells_max};

/// An upper bound of what a store logs between two starts: 256 PiB, or years at full speed. A disk
/// can still be reformatted 100,000 times before its LSNs run out.
const CELLS_PER_START_MAX: u64 = 1 << 46;

type Writes = Vec<(u64, Vec<Bytes>)>;

/// The content of a batch.
#[derive(Default)]
pub(crate) struct Batch<'a> {
    pub records: &'a [u8],
    pub count: u32,
    pub data: Vec<Bytes>,
    /// The cells that follow the header. Only an `Open` batch has more of them than it has data.
    pub data_cells: u64,
}

/// The data log and the metadata log of a store. Each batch records the durable end of the other
/// log.
pub(crate) struct Logs {
    pub data: Log,
    pub meta: Log,
}

impl Logs {
    /// Appends a batch of records to the metadata log. It is durable once that log is not busy.
    pub fn append_meta(&mut self, records: &[u8], count: u32, cx: &mut Context) {
        assert!(self.meta.has_room(), "a job waits for a checkpoint if the log is full");
        self.meta.append(Batch { records, count, ..Batch::default() }, &self.data, cx);
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Log {
    kind: LogKind,
    region: Region,
    tail: LogPoint,
    head: LogPoint,
    /// The position at which the batch in flight ends, or the durable end of the log if none is in
    /// flight.
    formed: LogPoint,
    /// The writes of the batch in flight that have not completed.
    writes_left: usize,
    /// The LSN of the latest batch that refers to data in earlier batches, and so cannot be
    /// replayed without them.
    tied_lsn: Option<u64>,
    /// The LSN whose cell a wipe is overwriting. No batch may reach it meanwhile.
    withheld_from: Option<u64>,
}

impl Log {
    pub fn new(kind: LogKind, region: Region, tail: LogPoint, head: LogPoint) -> Self {
        Self {
            kind,
            region,
            tail,
            head,
            formed: head,
            writes_left: 0,
            tied_lsn: None,
            withheld_from: None,
        }
    }

    /// Returns the start of a new log, which is never LSN 0. `previous` is the last known position
    /// of the disk's previous store, or 0. That store may have logged up to `CELLS_PER_START_MAX`
    /// more.
    pub fn first_point(region: Region, previous: u64) -> LogPoint {
        let reached = if previous == 0 { 0 } else { previous + CELLS_PER_START_MAX };
        let lsn = (reached + 1).next_multiple_of(region.cells);
        LogPoint { lsn, chain: 0 }
    }

    /// Returns the start of the live records.
    pub fn tail(&self) -> LogPoint {
        self.tail
    }

    /// Returns the durable end, where the next batch goes.
    pub fn head(&self) -> LogPoint {
        self.head
    }

    /// Returns the LSN after the last batch, whether that is durable or in flight.
    pub fn formed_end(&self) -> u64 {
        self.formed.lsn
    }

    /// Records that the next batch refers to data in earlier batches, so that a fold must not cut
    /// the log between them.
    pub fn tie_next_batch(&mut self) {
        assert!(!self.is_busy(), "a batch is being formed");
        self.tied_lsn = Some(self.head.lsn);
    }

    /// Returns where a fold that begins now cuts the log: at the durable end, unless the batch in flight
    /// cannot be replayed on its own (rule 10).
    pub fn cut(&self) -> LogPoint {
        mutant!(CutBeforeRename => return self.head);
        if self.tied_lsn == Some(self.head.lsn) { self.formed } else { self.head }
    }

    /// Keeps the batches from reaching `lsn`, or ends that.
    pub fn withhold_from(&mut self, lsn: Option<u64>) {
        invariant!(lsn.is_none_or(|lsn| lsn >= self.formed.lsn), "no batch has the cell");
        self.withheld_from = lsn;
    }

    /// Returns whether a next batch of `cells` would reach the withheld part of the ring.
    pub fn is_withheld(&self, cells: u64) -> bool {
        mutant!(WipedLogAppended => return false);
        self.withheld_from.is_some_and(|lsn| self.head.lsn + cells > lsn)
    }

    /// Returns whether a batch is in flight.
    pub fn is_busy(&self) -> bool {
        self.writes_left > 0
    }

    pub fn cells(&self) -> u64 {
        self.region.cells
    }

    pub fn used(&self) -> u64 {
        self.head.lsn - self.tail.lsn
    }

    pub fn room(&self) -> u64 {
        self.region.cells - self.used()
    }

    /// Returns whether a batch of the maximum length fits.
    pub fn has_room(&self) -> bool {
        self.room() >= self.batch_cells_max()
    }

    /// Writes a batch at the head. [`Self::on_write`] receives the completions.
    pub fn append(&mut self, batch: Batch<'_>, other: &Self, cx: &mut Context) {
        let data_bytes = || batch.data.iter().map(|data| data.len() as u64).sum::<u64>();
        invariant!(data_bytes() == batch.data_cells * CELL_BYTES, "the header counts the data");
        assert!(batch.count > 0, "a batch is not empty");
        let writes = self.begin_batch(batch, other, cx);
        let cells = self.formed.lsn - self.head.lsn;
        assert!(cells <= self.room(), "a batch overwrites no live record");
        assert!(cells <= self.batch_cells_max(), "recovery accepts a batch of this length");
        let usage = if self.kind == LogKind::Data { IoUse::DataLog } else { IoUse::MetaLog };
        for (offset, bufs) in writes {
            cx.out.issue(usage, IoKind::Write { offset, bufs, durable: true });
        }
    }

    /// Encodes the next batch. Returns the (offset, buffers) writes that the caller must issue.
    pub fn begin_batch(&mut self, batch: Batch<'_>, other: &Self, cx: &Context) -> Writes {
        assert!(!self.is_busy(), "one batch is in flight at a time");
        let draft = BatchDraft {
            kind: self.kind,
            at: self.head,
            start_id: cx.start_id,
            other_head: other.head.lsn,
            store_uuid: &cx.identity.store_uuid,
            data_cells: batch.data_cells as u32,
            record_count: batch.count,
            records: batch.records,
        };
        let (header, next) = draft.encode(cx.seal);
        let mut bufs = batch.data;
        bufs.insert(0, header);
        let writes = self.split(self.head.lsn, bufs);
        self.formed = next;
        self.writes_left = writes.len();
        writes
    }

    /// Completes a write of the batch in flight. Returns its length in cells once it is durable.
    pub fn on_write(&mut self) -> Option<u64> {
        self.writes_left = self.writes_left.checked_sub(1).expect("a batch is in flight");
        if self.is_busy() {
            return None;
        }
        Some(self.formed.lsn - std::mem::replace(&mut self.head, self.formed).lsn)
    }

    /// Frees the records before `tail`, whose effects are durable elsewhere.
    pub fn advance_tail(&mut self, tail: LogPoint) {
        assert!(tail.lsn >= self.tail.lsn, "the tail only advances");
        assert!(tail.lsn <= self.head.lsn, "the tail does not pass the durable end");
        self.tail = tail;
    }

    pub fn batch_cells_max(&self) -> u64 {
        batch_cells_max(self.region.cells)
    }

    /// Returns the maximum size of the records in a batch without data, in bytes.
    pub fn record_bytes_max(&self) -> usize {
        (self.batch_cells_max() * CELL_BYTES) as usize - FIXED_BYTES
    }

    /// Returns the byte offset of `lsn`, and the number of cells from there to the end of the ring.
    pub fn place(region: Region, lsn: u64) -> (u64, u64) {
        let at = lsn % region.cells;
        ((region.first + at) * CELL_BYTES, region.cells - at)
    }

    /// Returns the (offset, buffers) writes of a batch: one, or two if it wraps.
    pub fn split(&self, lsn: u64, bufs: Vec<Bytes>) -> Writes {
        let (offset, cells) = Self::place(self.region, lsn);
        let before_wrap = (cells * CELL_BYTES) as usize;
        let total: usize = bufs.iter().map(Bytes::len).sum();
        if total <= before_wrap {
            return vec![(offset, bufs)];
        }
        let mut first = Vec::new();
        let mut second = Vec::new();
        let mut left = before_wrap;
        for mut buf in bufs {
            let front = buf.split_to(left.min(buf.len()));
            left -= front.len();
            first.extend((!front.is_empty()).then_some(front));
            second.extend((!buf.is_empty()).then_some(buf));
        }
        vec![(offset, first), (self.region.offset(), second)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_that_wraps_is_two_writes() {
        let region = Region { first: 10, cells: 128 };
        let point = LogPoint { lsn: 128 * 3 + 126, chain: 0 };
        let ring = Log::new(LogKind::Data, region, point, point);
        let bufs: Vec<Bytes> = [1u8, 2].iter().map(|b| Bytes::from(vec![*b; 2 * 4096])).collect();
        let writes = ring.split(point.lsn, bufs.clone());
        assert_eq!(writes.len(), 2);
        assert_eq!(writes[0].0, (10 + 126) * 4096);
        assert_eq!(writes[1].0, 10 * 4096);
        let joined: Vec<u8> = writes.iter().flat_map(|w| w.1.concat()).collect();
        assert_eq!(joined, bufs.concat());
        assert_eq!(ring.split(128, bufs).len(), 1);
    }
}
