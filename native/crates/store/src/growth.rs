//! Grows a running store into the added space of an enlarged disk (docs/internals/store.md,
//! "Growth").
//!
//! The new superblock is written to the new last cell, and then to cell 0, which commits the growth.
//! The new cells are used only after that, so both sizes are valid after a crash.

use bytes::Bytes;

use crate::context::{Context, IoUse};
use crate::error::GrowError;
use crate::io::IoKind;
use crate::ondisk::layout::{CELL_BYTES, Layout};
use crate::ondisk::superblock::Superblock;
use crate::records::root;
use crate::write::capacity::{Capacity, root_bytes_max};

/// A growth whose superblocks are being written.
pub(crate) struct Growth {
    layout: Layout,
    superblock: Bytes,
    is_last_copy_durable: bool,
}

impl Growth {
    /// Starts a growth, or returns `None` if the store already has that size.
    pub fn begin(
        device_bytes: u64,
        capacity: &Capacity,
        cx: &mut Context,
    ) -> Result<Option<Self>, GrowError> {
        let max_bytes = cx.layout.device_bytes_max();
        if device_bytes > max_bytes {
            return Err(GrowError::TooLarge { max_bytes });
        }
        if device_bytes / CELL_BYTES <= cx.layout.device_cells {
            return Ok(None);
        }
        let layout = cx.layout.grown(device_bytes / CELL_BYTES);
        let added = root::bytes_for_disk(&layout) - root::bytes_for_disk(&cx.layout);
        if capacity.root_bytes(cx) + added > root_bytes_max(&cx.layout) {
            return Err(GrowError::TablesFull);
        }
        let superblock = Superblock::resized(&cx.superblock, &layout);
        let growth = Self { layout, superblock, is_last_copy_durable: false };
        growth.write_superblock(layout.last_superblock_offset(), cx);
        Ok(Some(growth))
    }

    /// Completes a write of the superblock. Returns the growth unless it has finished.
    pub fn on_write(self, cx: &mut Context) -> Option<Self> {
        if !self.is_last_copy_durable {
            self.write_superblock(0, cx);
            return Some(Self { is_last_copy_durable: true, ..self });
        }
        assert!(self.layout.device_cells > cx.layout.device_cells, "one growth runs at a time");
        cx.state.space.grow(self.layout.cells);
        cx.layout = self.layout;
        cx.superblock = self.superblock;
        None
    }

    fn write_superblock(&self, offset: u64, cx: &mut Context) {
        let bufs = vec![self.superblock.clone()];
        cx.out.issue(IoUse::Growth, IoKind::Write { offset, bufs, durable: true });
    }
}
