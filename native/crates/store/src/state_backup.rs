//! Keeps a backup of the cluster state (the "map") on the disk, so that a cluster can be recovered
//! from its disks after all peer directories are lost. The store treats the state as opaque bytes.
//!
//! There are two slots, and the one with the newest valid state is never overwritten, so a torn or
//! lost write leaves the previous state (docs/internals/formats/store.md, "Slot of the cluster
//! state").

use bytes::{BufMut, Bytes, BytesMut};

use crate::io::IoKind;
use crate::ondisk::codec::{Reader, Seal};
use crate::ondisk::layout::{CELL_BYTES, Layout, Region};
use crate::store::{IoUse, Store};
use crate::task::Disk;

pub const MAGIC: [u8; 8] = *b"SHOAL\x01MP";
pub const MAP_VERSION: u16 = 1;
/// Maximum size of one write, in bytes. A longer one would delay client I/O and could make the disk
/// appear slow.
const PIECE_BYTES: usize = 1 << 20;
const CRC_AT: usize = 8;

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
    let cell = cell.get(..CELL_BYTES as usize)?;
    let mut zeroed = cell.to_vec();
    zeroed[CRC_AT..CRC_AT + 4].fill(0);
    if cell[..8] != MAGIC || cell[CRC_AT..CRC_AT + 4] != seal.sum(&zeroed).to_le_bytes() {
        return None;
    }
    let mut r = Reader::new(&cell[CRC_AT + 4..]);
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
    let sum = seal.sum(&out);
    out[CRC_AT..CRC_AT + 4].copy_from_slice(&sum.to_le_bytes());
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

    /// Returns the age of the newest state that is saved, being written or queued.
    fn newest_requested(&self) -> Option<MapOrder> {
        let next = self.next.as_ref().map(|(order, _)| *order);
        let writing = self.writing.as_ref().map(|writing| writing.order);
        next.or(writing).or(self.newest.map(|(_, order)| order))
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

impl Store {
    /// Saves the cluster state in the background, unless the disk already has one at least as new.
    /// A failed write fences the store, like any other.
    ///
    /// # Errors
    /// [`MapRefused`] if the disk has no slots or the state does not fit.
    pub fn save_map(&mut self, order: MapOrder, body: &Bytes) -> Result<(), MapRefused> {
        let region = self.layout.map;
        if region.cells == 0 {
            return Err(MapRefused::NoRegion);
        }
        let (bytes, max_bytes) = (body.len() as u64, self.layout.map_bytes_max());
        if bytes > max_bytes {
            return Err(MapRefused::TooLarge { bytes, max_bytes });
        }
        if !self.is_fenced() && self.map.newest_requested().is_none_or(|newest| newest < order) {
            self.map.next = Some((order, body.clone()));
            self.write_next_map();
        }
        Ok(())
    }

    /// Returns the age of the newest cluster state that is durable on this disk.
    pub fn saved_map(&self) -> Option<MapOrder> {
        self.map.newest.map(|(_, order)| order)
    }

    fn write_next_map(&mut self) {
        if self.map.writing.is_some() {
            return;
        }
        // No newer state may have arrived during the last write.
        let Some((order, body)) = self.map.next.take() else { return };
        let slot = self.map.newest.map_or(self.map.damaged, |(newest, _)| 1 - newest);
        let at = self.layout.map_slot(slot).offset();
        let rest = encode(order, &body, self.seal);
        self.map.writing = Some(Writing { slot, order, at, rest });
        self.write_map_piece();
    }

    fn write_map_piece(&mut self) {
        let writing = self.map.writing.as_mut().expect("a map is being written");
        let piece = writing.rest.split_to(writing.rest.len().min(PIECE_BYTES));
        let offset = writing.at;
        writing.at += piece.len() as u64;
        self.issue(IoUse::Map, IoKind::Write { offset, bufs: vec![piece], durable: true });
    }

    pub(crate) fn on_map_io(&mut self) {
        let writing = self.map.writing.as_ref().expect("a map is being written");
        if !writing.rest.is_empty() {
            return self.write_map_piece();
        }
        self.map.newest = Some((writing.slot, writing.order));
        self.map.writing = None;
        self.write_next_map();
    }

    /// Returns the slot and age of the newest state, for a metadata check.
    pub(crate) fn newest_map_slot(&self) -> Option<(u64, MapOrder)> {
        self.map.newest
    }

    pub(crate) fn map_is_intact(&self, order: MapOrder, image: &[u8]) -> bool {
        let (cell, body) = image.split_at(CELL_BYTES as usize);
        let Some(SlotHeader::Valid(header)) = parse(cell, self.seal, body.len() as u64) else {
            return false;
        };
        header.order == order && header.matches(&body[..header.body_bytes as usize], self.seal)
    }

    /// Marks the newest slot as corrupt, so that the next save rewrites it even if the state is no
    /// newer.
    pub(crate) fn invalidate_map(&mut self) {
        if let Some((slot, _)) = self.map.newest.take() {
            self.map.damaged = slot;
        }
    }

    pub(crate) fn cancel_map_writes(&mut self) {
        self.map.writing = None;
        self.map.next = None;
    }
}
