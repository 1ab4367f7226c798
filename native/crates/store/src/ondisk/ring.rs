//! The ring buffer of one log: its region, its live range, and the mapping from LSNs to disk
//! offsets.

use bytes::Bytes;

use crate::ondisk::batch::LogPoint;
use crate::ondisk::layout::{CELL_BYTES, Region, batch_cells_max};

/// An upper bound of what a store logs between two starts: 256 PiB, or years at full speed. A disk
/// can still be reformatted 100,000 times before its LSNs run out.
const CELLS_PER_START_MAX: u64 = 1 << 46;

#[derive(Clone, Debug)]
pub struct Ring {
    region: Region,
    /// Start of the live records.
    pub tail: LogPoint,
    /// The durable end, where the next batch goes.
    pub head: LogPoint,
}

impl Ring {
    pub fn new(region: Region, tail: LogPoint, head: LogPoint) -> Self {
        Self { region, tail, head }
    }

    /// Returns the start of a new log, which is never LSN 0. `previous` is the last known position
    /// of the disk's previous store, or 0. That store may have logged up to `CELLS_PER_START_MAX`
    /// more.
    pub fn first_point(region: Region, previous: u64) -> LogPoint {
        let reached = if previous == 0 { 0 } else { previous + CELLS_PER_START_MAX };
        let lsn = (reached + 1).next_multiple_of(region.cells);
        LogPoint { lsn, chain: 0 }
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

    /// Asserts that a batch from the head to `next` overwrites no live record.
    pub fn assert_fits(&self, next: LogPoint) {
        assert!(next.lsn > self.head.lsn, "a batch is not empty");
        assert!(next.lsn - self.head.lsn <= self.room(), "a batch overwrites no live record");
    }

    /// Moves the head past a batch that is durable.
    pub fn advance_head(&mut self, next: LogPoint) {
        self.assert_fits(next);
        self.head = next;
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

    /// Returns the byte offset of `lsn`, and the number of cells from there to the end of the ring.
    pub fn place(region: Region, lsn: u64) -> (u64, u64) {
        let at = lsn % region.cells;
        ((region.first + at) * CELL_BYTES, region.cells - at)
    }

    /// Returns the (offset, buffers) writes of a batch: one, or two if it wraps.
    pub fn split(&self, lsn: u64, bufs: Vec<Bytes>) -> Vec<(u64, Vec<Bytes>)> {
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
        let ring = Ring::new(region, point, point);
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
