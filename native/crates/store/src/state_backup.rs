//! Keeps a backup of the cluster state (the "map") on the disk, so that a cluster can be recovered
//! from its disks after all peer directories are lost. The store treats the state as opaque bytes.
//!
//! There are two slots, and the one with the newest valid state is never overwritten, so a torn or
//! lost write leaves the previous state (docs/internals/formats/store.md, "Slot of the cluster
//! state").

use bytes::{BufMut, Bytes, BytesMut};

use crate::context::{Context, IoUse};
use crate::io::IoKind;
use crate::ondisk::codec::{FIELDS_AT, Reader, Seal, check_header_crc, set_header_crc};
use crate::ondisk::layout::{CELL_BYTES, Layout, Region};
use crate::task::Disk;

pub const MAGIC: [u8; 8] = *b"SHOAL\x01MP";
pub const MAP_VERSION: u16 = 1;
/// Maximum size of one write, in bytes. A longer one would delay client I/O and could make the disk
/// appear slow.
const PIECE_BYTES: usize = 1 << 20;

/// Orders cluster states by age; the greater one is newer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MapOrder {
    /// The cluster's incarnation.
    pub incarnation: u64,
    /// Log index of the newest command that the state includes.
    pub index: u64,
}

/// Why the cluster state cannot be saved on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MapRefused {
    /// The disk is too small to have slots for it.
    #[error("the disk has no room for the cluster state")]
    NoRegion,
    /// The state is larger than a slot.
    #[error("the cluster state has {bytes} bytes, but a slot holds only {max_bytes}")]
    TooLarge {
        /// Size of the state.
        bytes: u64,
        /// Capacity of a slot.
        max_bytes: u64,
    },
}

/// A valid slot header. The body has to be verified separately, with [`Self::matches_body`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MapHeader {
    /// The age of the state in the slot.
    pub order: MapOrder,
    /// Length of the state, which starts at the next cell.
    pub body_bytes: u64,
    body_crc: u32,
}

/// The result of parsing a slot's header cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotHeader {
    /// The cell is not a valid header of this store.
    Empty,
    /// The header is valid, but its version is unknown.
    Newer {
        /// The slot's format version.
        version: u16,
    },
    /// The header is valid and has the current version.
    Valid(MapHeader),
}

impl MapHeader {
    /// Parses the first cell of a slot. `room` is the slot's capacity after the header, in bytes.
    pub fn parse(cell: &[u8], store_uuid: &[u8; 16], room: u64) -> SlotHeader {
        parse(cell, Seal::new(store_uuid), room).unwrap_or(SlotHeader::Empty)
    }

    /// Returns whether `body` has the length and checksum that this header records.
    pub fn matches_body(&self, body: &[u8], store_uuid: &[u8; 16]) -> bool {
        self.matches(body, Seal::new(store_uuid))
    }

    fn matches(&self, body: &[u8], seal: Seal) -> bool {
        body.len() as u64 == self.body_bytes && seal.sum(body) == self.body_crc
    }
}

fn parse(cell: &[u8], seal: Seal, room: u64) -> Option<SlotHeader> {
    let cell = cell.get(..CELL_BYTES as usize).filter(|cell| cell.starts_with(&MAGIC))?;
    check_header_crc(cell, |bytes| seal.sum(bytes))?;
    let mut r = Reader::new(&cell[FIELDS_AT..]);
    let (version, _zero) = (r.u16().ok()?, r.u16().ok()?);
    if version != MAP_VERSION {
        return Some(SlotHeader::Newer { version });
    }
    let order = MapOrder { incarnation: r.u64().ok()?, index: r.u64().ok()? };
    let (body_bytes, body_crc) = (r.u64().ok()?, r.u32().ok()?);
    (body_bytes <= room).then_some(SlotHeader::Valid(MapHeader { order, body_bytes, body_crc }))
}

/// Encodes the header cell and the body, padded to whole cells.
pub(crate) fn encode(order: MapOrder, body: &[u8], seal: Seal) -> Bytes {
    let cells = (body.len() as u64).next_multiple_of(CELL_BYTES) + CELL_BYTES;
    let mut out = BytesMut::with_capacity(cells as usize);
    out.put_slice(&MAGIC);
    out.put_u32_le(0);
    out.put_u16_le(MAP_VERSION);
    out.put_u16_le(0);
    out.put_u64_le(order.incarnation);
    out.put_u64_le(order.index);
    out.put_u64_le(body.len() as u64);
    out.put_u32_le(seal.sum(body));
    out.resize(CELL_BYTES as usize, 0);
    set_header_crc(&mut out, |bytes| seal.sum(bytes));
    out.put_slice(body);
    out.resize(cells as usize, 0);
    out.freeze()
}

/// Tracks the newest saved state and the save in progress.
#[derive(Default)]
pub(crate) struct StateBackup {
    /// Slot and age of the newest valid state.
    newest: Option<(u64, MapOrder)>,
    /// The slot to write when `newest` is `None`. The other slot may still hold a valid older
    /// state.
    damaged: u64,
    writing: Option<Writing>,
    /// The state to write after the current one is durable.
    next: Option<(MapOrder, Bytes)>,
}

struct Writing {
    slot: u64,
    order: MapOrder,
    at: u64,
    rest: Bytes,
}

impl Writing {
    fn write_piece(&mut self, cx: &mut Context) {
        let piece = self.rest.split_to(self.rest.len().min(PIECE_BYTES));
        let offset = self.at;
        self.at += piece.len() as u64;
        cx.out.issue(IoUse::Map, IoKind::Write { offset, bufs: vec![piece], durable: true });
    }
}

impl StateBackup {
    /// Finds the newest valid slot during recovery. An unreadable slot counts as empty.
    pub async fn load(disk: &Disk, layout: &Layout, seal: Seal) -> Self {
        let mut saved = Self::default();
        if layout.map.cells == 0 {
            return saved;
        }
        for slot in 0..2 {
            if let Some(order) = load_slot(disk, layout.map_slot(slot), seal).await
                && saved.newest.is_none_or(|(_, newest)| newest < order)
            {
                saved.newest = Some((slot, order));
            }
        }
        saved
    }

    pub fn is_idle(&self) -> bool {
        self.writing.is_none() && self.next.is_none()
    }

    /// Returns the slot and age of the newest durable state.
    pub fn newest(&self) -> Option<(u64, MapOrder)> {
        self.newest
    }

    /// Saves a state, unless one at least as new is saved, being written or queued.
    pub fn save(&mut self, order: MapOrder, body: &Bytes, cx: &mut Context) {
        let next = self.next.as_ref().map(|(order, _)| *order);
        let writing = self.writing.as_ref().map(|writing| writing.order);
        if next.or(writing).or(self.newest.map(|(_, order)| order)) < Some(order) {
            self.next = Some((order, body.clone()));
            self.write_next(cx);
        }
    }

    fn write_next(&mut self, cx: &mut Context) {
        if self.writing.is_none()
            && let Some((order, body)) = self.next.take()
        {
            let slot = self.newest.map_or(self.damaged, |(newest, _)| 1 - newest);
            let at = cx.layout.map_slot(slot).offset();
            let rest = encode(order, &body, cx.seal);
            self.writing.insert(Writing { slot, order, at, rest }).write_piece(cx);
        }
    }

    pub fn on_write(&mut self, cx: &mut Context) {
        let writing = self.writing.as_mut().expect("a state is being written");
        if !writing.rest.is_empty() {
            return writing.write_piece(cx);
        }
        if let Some((slot, order)) = self.newest.replace((writing.slot, writing.order)) {
            assert!(slot != writing.slot && order < writing.order, "the newest state is kept");
        }
        self.writing = None;
        self.write_next(cx);
    }

    /// Marks the newest slot as corrupt, so that the next save rewrites it even if the state is no
    /// newer.
    pub fn invalidate(&mut self) {
        if let Some((slot, _)) = self.newest.take() {
            self.damaged = slot;
        }
    }

    pub fn cancel_writes(&mut self) {
        self.writing = None;
        self.next = None;
    }
}

async fn load_slot(disk: &Disk, slot: Region, seal: Seal) -> Option<MapOrder> {
    let cell = disk.read(slot.offset(), CELL_BYTES).await.ok()?;
    let room = (slot.cells - 1) * CELL_BYTES;
    let Some(SlotHeader::Valid(header)) = parse(&cell, seal, room) else { return None };
    let length = header.body_bytes.next_multiple_of(CELL_BYTES);
    let body = match length {
        0 => Bytes::new(),
        _ => disk.read(slot.offset() + CELL_BYTES, length).await.ok()?,
    };
    let body = &body[..header.body_bytes as usize];
    header.matches(body, seal).then_some(header.order)
}

/// Returns whether `image`, which is a whole slot, holds the state of this age.
pub(crate) fn is_slot_intact(image: &[u8], order: MapOrder, seal: Seal) -> bool {
    let (cell, body) = image.split_at(CELL_BYTES as usize);
    let Some(SlotHeader::Valid(header)) = parse(cell, seal, body.len() as u64) else {
        return false;
    };
    header.order == order && header.matches(&body[..header.body_bytes as usize], seal)
}
