//! Changes the superblock of a running store, in order to grow it or to upgrade its format
//! (docs/internals/store.md, "Growth and upgrade").
//!
//! The new superblock is written to the last cell, and then to cell 0, which commits the change. The new
//! cells or formats are used only after that, so both superblocks are valid after a crash.

use bytes::Bytes;

use crate::context::{Context, IoUse};
use crate::error::GrowError;
use crate::io::IoKind;
use crate::ondisk::layout::{CELL_BYTES, Layout};
use crate::ondisk::superblock::Superblock;
use crate::records::root;
use crate::write::capacity::{Capacity, root_bytes_max};

/// A new superblock whose copies are being written.
pub(crate) struct SuperblockUpdate {
    layout: Layout,
    superblock: Bytes,
    is_last_copy_durable: bool,
}

impl SuperblockUpdate {
    /// Starts a growth, or returns `None` if the store already has that size.
    pub fn grow(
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
        Ok(Some(Self::begin(layout, Superblock::resized(&cx.superblock, &layout), cx)))
    }

    /// Starts to set the feature bit of the formats of cluster level 3.
    pub fn upgrade(cx: &mut Context) -> Self {
        Self::begin(cx.layout, Superblock::upgraded(&cx.superblock), cx)
    }

    fn begin(layout: Layout, superblock: Bytes, cx: &mut Context) -> Self {
        let update = Self { layout, superblock, is_last_copy_durable: false };
        update.write_superblock(layout.last_superblock_offset(), cx);
        update
    }

    /// Completes a write of the superblock. Returns the update unless it has finished.
    pub fn on_write(self, cx: &mut Context) -> Option<Self> {
        if !self.is_last_copy_durable {
            self.write_superblock(0, cx);
            return Some(Self { is_last_copy_durable: true, ..self });
        }
        assert!(self.layout.device_cells >= cx.layout.device_cells, "one update runs at a time");
        if self.layout != cx.layout {
            cx.state.space.grow(self.layout.cells);
        }
        cx.layout = self.layout;
        cx.superblock = self.superblock;
        None
    }

    fn write_superblock(&self, offset: u64, cx: &mut Context) {
        let bufs = vec![self.superblock.clone()];
        cx.out.issue(IoUse::Superblock, IoKind::Write { offset, bufs, durable: true });
    }
}
