//! Reads the cells of a log with read-ahead, for the recovery `Scan` that finds the log's end.
//! Cells are addressed by log sequence number (LSN), which counts cells and does not wrap.
//!
//! If a large read fails, the reader falls back to single cells, so that one unreadable cell does
//! not hide its neighbors.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};

use crate::io::IoError;
use crate::log::Log;
use crate::ondisk::layout::{CELL_BYTES, Region};
use crate::task::Disk;

/// Size of the read-ahead window, in cells.
const WINDOW_CELLS: u64 = 256;
/// Number of concurrent single-cell reads.
const SINGLE_READS: usize = 64;
/// Maximum number of unreadable cells per log; fewer than any window holds. A power cut leaves at
/// most a few adjacent ones. More indicate an unresponsive disk, which must not be mistaken for the
/// end of the log.
const UNREADABLE_CELLS_MAX: usize = 32;

pub(super) struct LogReader<'a> {
    disk: &'a Disk,
    region: Region,
    window: Bytes,
    window_lsn: u64,
    /// LSNs of the cells that stayed unreadable after all retries. The window holds zeros for them.
    unreadable: BTreeSet<u64>,
}

impl<'a> LogReader<'a> {
    pub fn new(disk: &'a Disk, region: Region) -> Self {
        Self { disk, region, window: Bytes::new(), window_lsn: 0, unreadable: BTreeSet::new() }
    }

    /// Returns `count` cells from `lsn`, across the ring's wrap, or `None` if any is unreadable.
    ///
    /// # Errors
    /// Returns the read error once more than `UNREADABLE_CELLS_MAX` cells are unreadable.
    pub async fn get(&mut self, lsn: u64, count: u64) -> Result<Option<Bytes>, IoError> {
        let have = self.window.len() as u64 / CELL_BYTES;
        if lsn < self.window_lsn || lsn + count > self.window_lsn + have {
            let want = count.max(WINDOW_CELLS).min(self.region.cells);
            self.window = self.read(lsn, want).await?;
            self.window_lsn = lsn;
        }
        if self.any_unreadable(lsn, count) {
            return Ok(None);
        }
        let from = ((lsn - self.window_lsn) * CELL_BYTES) as usize;
        Ok(Some(self.window.slice(from..from + (count * CELL_BYTES) as usize)))
    }

    fn any_unreadable(&self, lsn: u64, count: u64) -> bool {
        self.unreadable.range(lsn..lsn + count).next().is_some()
    }

    async fn read(&mut self, lsn: u64, count: u64) -> Result<Bytes, IoError> {
        if !self.any_unreadable(lsn, count)
            && let Ok(bytes) = self.read_at_once(lsn, count).await
        {
            return Ok(bytes);
        }
        self.read_one_by_one(lsn, count).await
    }

    async fn read_at_once(&self, lsn: u64, count: u64) -> Result<Bytes, IoError> {
        let (offset, before_wrap) = Log::place(self.region, lsn);
        let first = count.min(before_wrap);
        let mut wanted = vec![(offset, first * CELL_BYTES)];
        if first < count {
            wanted.push((self.region.offset(), (count - first) * CELL_BYTES));
        }
        let mut parts = self.disk.read_all_once(&wanted).await.into_iter();
        let front = parts.next().expect("one result per read")?;
        let Some(back) = parts.next() else { return Ok(front) };
        let mut joined = BytesMut::from(&front[..]);
        joined.extend_from_slice(&back?);
        Ok(joined.freeze())
    }

    async fn read_one_by_one(&mut self, lsn: u64, count: u64) -> Result<Bytes, IoError> {
        let mut bytes = BytesMut::zeroed((count * CELL_BYTES) as usize);
        let cells: Vec<u64> =
            (lsn..lsn + count).filter(|at| !self.unreadable.contains(at)).collect();
        for group in cells.chunks(SINGLE_READS) {
            let place = |at: &u64| (Log::place(self.region, *at).0, CELL_BYTES);
            let wanted: Vec<(u64, u64)> = group.iter().map(place).collect();
            for (at, cell) in group.iter().zip(self.disk.read_all(&wanted).await) {
                let from = ((at - lsn) * CELL_BYTES) as usize;
                match cell {
                    Ok(cell) => bytes[from..from + cell.len()].copy_from_slice(&cell),
                    Err(error) if self.unreadable.len() == UNREADABLE_CELLS_MAX => {
                        return Err(error);
                    }
                    Err(_) => drop(self.unreadable.insert(*at)),
                }
            }
        }
        Ok(bytes.freeze())
    }
}
