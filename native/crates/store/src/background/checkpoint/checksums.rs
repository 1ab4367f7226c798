//! The checkpoint's pass over the checksum pages: reads a batch of those that have changed, merges
//! the overlay into them, and writes them to new cells.

use std::ops::Range;

use bytes::Bytes;

use super::listing::PageListing;
use super::{Checkpoint, CheckpointIo, Phase};
use crate::index::{Image, Pins};
use crate::io::{IoKind, READ_RETRY_MS};
use crate::ondisk::codec::Seal;
use crate::ondisk::layout::CELL_BYTES;
use crate::store::{IoUse, Store};

/// The pages of a batch, for each command that the checkpoint may have in flight.
const PAGES_PER_DEPTH: usize = if cfg!(test) { 1 } else { 8 };

/// The old content of a page.
enum Base {
    /// The page is new, or its image is lost.
    None,
    Wanted(Image),
    /// The last read failed, or returned other bytes.
    Failed {
        image: Image,
        is_mismatch: bool,
    },
    Read(Bytes),
}

#[derive(Default)]
pub(super) struct CrcBatch {
    /// The number of the first page that follows this batch.
    next: u64,
    pages: Vec<(u64, Base)>,
    /// The number of retries so far, and the time of the next.
    retries: usize,
    retry_at: Option<u64>,
}

impl CrcBatch {
    pub fn retry_at(&self) -> Option<u64> {
        self.retry_at
    }

    /// Records the result of reading the pages at these positions of the batch.
    pub fn on_read(&mut self, positions: Range<usize>, mut data: Option<Bytes>, seal: Seal) {
        for (_, base) in &mut self.pages[positions] {
            let Base::Wanted(image) = *base else { unreachable!("only wanted pages are read") };
            *base = match data.as_mut().map(|data| data.split_to(CELL_BYTES as usize)) {
                Some(page) if seal.sum(&page) == image.crc => Base::Read(page),
                page => Base::Failed { image, is_mismatch: page.is_some() },
            };
        }
    }

    /// Returns the reads of the wanted pages. Adjacent ones share a read, except in a retry.
    fn reads(&self) -> Vec<(CheckpointIo, IoKind)> {
        let mut runs: Vec<(usize, u64, usize)> = Vec::new();
        for (position, (_, base)) in self.pages.iter().enumerate() {
            let Base::Wanted(Image { cell, .. }) = *base else { continue };
            match runs.last_mut() {
                Some((first, start, count))
                    if self.retries == 0
                        && (*first + *count, *start + *count as u64) == (position, cell) =>
                {
                    *count += 1;
                }
                _ => runs.push((position, cell, 1)),
            }
        }
        let read = |(first, cell, count): (usize, u64, usize)| {
            let kind = IoKind::Read { offset: cell * CELL_BYTES, len: count as u64 * CELL_BYTES };
            (CheckpointIo::CrcRead { first, count }, kind)
        };
        runs.into_iter().map(read).collect()
    }

    fn has(&self, is_match: impl Fn(&Base) -> bool) -> bool {
        self.pages.iter().any(|(_, base)| is_match(base))
    }

    /// Gives up the pages that have had their retries, and returns their number.
    ///
    /// Losing a page makes 1,024 intact blocks read as corrupt until another replica confirms them,
    /// so a mismatch is retried once, and an I/O error gets the full backoff. Waiting longer is not
    /// an option, because folds cannot finish without checkpoints.
    fn give_up(&mut self) -> u64 {
        let mut lost = 0;
        for (_, base) in &mut self.pages {
            let Base::Failed { is_mismatch, .. } = *base else { continue };
            if self.retries >= if is_mismatch { 1 } else { READ_RETRY_MS.len() } {
                *base = Base::None;
                lost += 1;
            }
        }
        lost
    }

    /// Wants the failed pages again if their backoff has expired. Returns whether it has.
    fn retry(&mut self, now_ms: u64) -> bool {
        if now_ms < *self.retry_at.get_or_insert(now_ms + READ_RETRY_MS[self.retries]) {
            return false;
        }
        self.retries += 1;
        self.retry_at = None;
        for (_, base) in &mut self.pages {
            if let Base::Failed { image, .. } = *base {
                *base = Base::Wanted(image);
            }
        }
        true
    }
}

impl Store {
    /// Advances the batch, or starts the next. Returns whether it made progress.
    pub(super) fn merge_checksums(&mut self, job: &mut Checkpoint) -> bool {
        let Phase::Checksums(batch) = &mut job.phase else { unreachable!("the phase was matched") };
        if batch.has(|base| matches!(base, Base::Wanted(_))) {
            return false;
        }
        self.counters.bad_blocks += batch.give_up();
        if batch.has(|base| matches!(base, Base::Failed { .. })) {
            if !batch.retry(self.now_ms()) {
                return false;
            }
        } else if !batch.pages.is_empty() {
            let pages = std::mem::take(&mut batch.pages);
            self.write_checksums(job, pages);
            return true;
        } else if !self.choose_checksum_pages(batch) {
            // A page moves to its new image when that is written.
            let is_written = job.writes.is_empty();
            if is_written {
                job.phase = Phase::Pages(PageListing::new());
            }
            return is_written;
        }
        for (io, kind) in batch.reads() {
            job.in_flight += 1;
            self.issue(IoUse::Checkpoint(io), kind);
        }
        true
    }

    /// Starts a batch with the next pages that have changed. Returns whether there are any.
    fn choose_checksum_pages(&self, batch: &mut CrcBatch) -> bool {
        let crcs = &self.state.crcs;
        let numbers =
            crcs.dirty_pages(batch.next).take(PAGES_PER_DEPTH * self.checkpoint_depth() as usize);
        let base = |number| (number, crcs.page(number).map_or(Base::None, Base::Wanted));
        let pages: Vec<_> = numbers.map(base).collect();
        let Some(next) = pages.last().map(|(last, _)| last + 1) else { return false };
        *batch = CrcBatch { next, pages, ..CrcBatch::default() };
        true
    }

    fn write_checksums(&mut self, job: &mut Checkpoint, pages: Vec<(u64, Base)>) {
        if self.state.space.free_for_pages() < pages.len() as u64 {
            job.phase = Phase::Aborting;
            return;
        }
        let merge = |(number, base): (u64, Base)| {
            let old = if let Base::Read(page) = &base { Some(&page[..]) } else { None };
            (self.state.crcs.merge(number, old), Some(number))
        };
        let merged = pages.into_iter().map(merge).collect();
        let pages = self.place_pages(merged).expect("the cells are free");
        self.write_pages(job, pages, Pins::default());
    }
}
