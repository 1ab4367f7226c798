//! Remembers some recent writes to one area of a disk, which the [check of the medium](super::medium_check)
//! reads back in order to notice a rollback beneath the running store.
//!
//! A rollback removes all writes since some instant. Time is therefore divided into windows, and the last two
//! writes of each are kept until a check has read them that began after a later window. Any rollback by
//! more than a window then removes two samples that are still to be read, even if writes continue.

use std::ops::Range;

use bytes::Bytes;
use shoal_store::layout::{CELL_BYTES, Region};
use shoal_types::buffer::slice_or_copy;

/// The longest window.
const WINDOW_US: u64 = 1_000_000;
/// A window also ends after this fraction of the area was written, because a log overwrites its samples.
const WINDOWS_PER_AREA: u64 = 8;
/// One write that differs is ordinary corruption, so each window keeps two.
const SAMPLES_PER_WINDOW: usize = 2;
/// While no check runs, the newest window continues instead of exceeding this number of samples.
const SAMPLES_MAX: usize = 64;

/// The first cell of a completed write. Nearly every sample is replaced before a check reads it, so it
/// shares the write's buffer instead of computing a checksum.
struct Sample {
    offset: u64,
    stored: Bytes,
}

pub(super) struct WriteSamples {
    area: Region,
    /// The samples, oldest first. One that the store has overwritten since is `None`.
    samples: Vec<Option<Sample>>,
    /// The number of samples at the end that belong to the present window.
    in_window: usize,
    window_ends_us: u64,
    window_bytes: u64,
    /// The number of samples at the start that the running or the last check reads.
    checked: usize,
    bytes_since_check: u64,
}

impl WriteSamples {
    pub fn new(area: Region) -> Self {
        let (in_window, window_ends_us, window_bytes, checked, bytes_since_check) =
            Default::default();
        let samples = Vec::new();
        Self { area, samples, in_window, window_ends_us, window_bytes, checked, bytes_since_check }
    }

    pub fn contains(&self, offset: u64) -> bool {
        self.area.contains(offset / CELL_BYTES)
    }

    /// Records a completed write of `length` bytes at `offset`, which begins with `stored`.
    pub fn record(&mut self, offset: u64, length: usize, stored: &Bytes, now_us: u64) {
        let is_over = now_us >= self.window_ends_us
            || self.window_bytes >= self.area.cells * CELL_BYTES / WINDOWS_PER_AREA;
        if self.in_window == 0 || (is_over && self.samples.len() < SAMPLES_MAX) {
            self.in_window = 0;
            self.window_ends_us = now_us + WINDOW_US;
            self.window_bytes = 0;
        }
        if self.in_window == SAMPLES_PER_WINDOW {
            self.samples.remove(self.samples.len() - SAMPLES_PER_WINDOW);
        } else {
            self.in_window += 1;
        }
        let stored = slice_or_copy(stored, 0..stored.len().min(CELL_BYTES as usize));
        self.samples.push(Some(Sample { offset, stored }));
        self.window_bytes += length as u64;
        self.bytes_since_check += length as u64;
    }

    /// Forgets the samples in a range of bytes that the store changes.
    pub fn forget(&mut self, range: Range<u64>) {
        if self.contains(range.start) {
            for sample in &mut self.samples {
                sample.take_if(|sample| range.contains(&sample.offset));
            }
        }
    }

    /// Returns whether half of the area was written since the last check began.
    pub fn is_half_overwritten(&self) -> bool {
        self.bytes_since_check >= self.area.cells * CELL_BYTES / 2
    }

    /// Ends the present window, and selects all samples for a check.
    pub fn begin_check(&mut self) {
        self.in_window = 0;
        self.checked = self.samples.len();
        self.bytes_since_check = 0;
    }

    /// Returns the index and the offset of the next sample to read, from the index `first` on.
    pub fn next_to_check(&self, first: usize) -> Option<(usize, u64)> {
        (first..self.checked).find_map(|index| Some((index, self.samples[index].as_ref()?.offset)))
    }

    /// Returns whether `cell` differs from a sample. The store may have overwritten it during the read.
    pub fn has_changed(&self, index: usize, cell: &[u8]) -> bool {
        self.samples[index].as_ref().is_some_and(|sample| !cell.starts_with(&sample.stored))
    }

    /// Drops the samples that a check has read, except the newest, which a later rollback may remove.
    pub fn end_check(&mut self) {
        self.samples.drain(..std::mem::take(&mut self.checked).saturating_sub(SAMPLES_PER_WINDOW));
    }
}
