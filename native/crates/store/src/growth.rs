//! Grows a running store into the added space of an enlarged disk (docs/internals/store.md,
//! "Growth").
//!
//! The new superblock is written to the new last cell, and then to cell 0, which commits the growth.
//! The new cells are used only after that, so both sizes are valid after a crash.

use bytes::Bytes;

use crate::error::GrowError;
use crate::io::IoKind;
use crate::ondisk::layout::{CELL_BYTES, Layout};
use crate::ondisk::root;
use crate::ondisk::superblock::Superblock;
use crate::store::{IoUse, Store};

/// A growth whose superblocks are being written.
pub(crate) struct Growth {
    layout: Layout,
    superblock: Bytes,
    is_last_copy_durable: bool,
}

impl Store {
    /// Starts to grow the store to `device_bytes`, which the disk must have. A size that is not
    /// larger changes nothing. The growth is durable once [`Self::device_bytes`] shows it.
    ///
    /// # Errors
    /// [`GrowError`] if nothing was started.
    pub fn grow(&mut self, device_bytes: u64) -> Result<(), GrowError> {
        let max_bytes = self.device_bytes_max();
        if self.is_fenced() {
            return Err(GrowError::Fenced);
        }
        if self.growth.is_some() || self.is_checking_superblocks() {
            return Err(GrowError::Busy);
        }
        if device_bytes > max_bytes {
            return Err(GrowError::TooLarge { max_bytes });
        }
        if device_bytes / CELL_BYTES <= self.layout.device_cells {
            return Ok(());
        }
        let layout = self.layout.grown(device_bytes / CELL_BYTES);
        let added = root::bytes_for_disk(&layout) - root::bytes_for_disk(&self.layout);
        if self.root_bytes() + added > self.root_bytes_max() {
            return Err(GrowError::TablesFull);
        }
        let superblock = Superblock::resized(&self.superblock, &layout);
        self.write_superblock(layout.last_superblock_offset(), superblock.clone());
        self.growth = Some(Growth { layout, superblock, is_last_copy_durable: false });
        Ok(())
    }

    /// Returns whether a growth has started, and has neither finished nor failed.
    pub fn is_growing(&self) -> bool {
        self.growth.is_some() && !self.is_fenced()
    }

    /// Returns the size in bytes to which this store can grow.
    pub fn device_bytes_max(&self) -> u64 {
        self.layout.device_bytes_max()
    }

    pub(crate) fn on_growth_io(&mut self) {
        let growth = self.growth.take().expect("a growth is running");
        if !growth.is_last_copy_durable {
            self.write_superblock(0, growth.superblock.clone());
            self.growth = Some(Growth { is_last_copy_durable: true, ..growth });
            return;
        }
        self.state.space.grow(growth.layout.cells);
        self.layout = growth.layout;
        self.superblock = growth.superblock;
    }

    fn write_superblock(&mut self, offset: u64, image: Bytes) {
        self.issue(IoUse::Growth, IoKind::Write { offset, bufs: vec![image], durable: true });
    }
}
