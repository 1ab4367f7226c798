//! Verifies the store's on-disk metadata for a scrub: superblocks, root, index pages, checksum
//! pages and the saved cluster state.
//!
//! Corrupt metadata is rewritten from memory: a superblock immediately, pages and roots by the next
//! two checkpoints, and the cluster state when it is next saved.

use std::collections::VecDeque;

use bytes::Bytes;
use shoal_types::{StoreError, StoreReply};

use crate::index::Page;
use crate::io::{IoError, IoKind};
use crate::ondisk::layout::CELL_BYTES;
use crate::ondisk::root::{Root, RootHeader};
use crate::ondisk::superblock::{Parsed, Superblock};
use crate::state_backup::MapOrder;
use crate::store::{IoUse, Store};

/// Number of concurrent reads. It is low because a large disk has millions of pages and client I/O
/// queues behind them.
const DEPTH: u32 = 2;

/// The piece of metadata that one disk command of a check concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MetadataPart {
    /// A read of one superblock copy.
    Superblock {
        copy: u8,
    },
    /// The write that replaces a corrupt superblock copy.
    SuperblockRewrite,
    /// A copy of the newest root.
    Root {
        generation: u64,
        copy: u64,
    },
    IndexPage {
        id: u32,
        stored: (u64, u32),
    },
    CrcPage {
        number: u64,
        stored: (u64, u32),
    },
    /// The newest cluster state.
    Map {
        slot: u64,
        order: MapOrder,
    },
}

pub(crate) struct MetadataCheck {
    pub token: u64,
    parts: VecDeque<MetadataPart>,
    in_flight: u32,
    bad: u64,
}

impl Store {
    /// Reads and verifies all metadata, then completes `token` with `Done`.
    ///
    /// Corruption is counted in [`Stats::bad_metadata`](crate::Stats::bad_metadata) and triggers
    /// checkpoints that repair it. A check that is already running completes with `Unsupported`,
    /// and this one inherits its findings.
    pub fn check_metadata(&mut self, token: u64) {
        if self.is_fenced() {
            return self.done(token, Err(StoreError::Fenced));
        }
        let (in_flight, bad) = self.check.take().map_or((0, 0), |running| {
            self.done(running.token, Err(StoreError::Unsupported));
            (running.in_flight, running.bad)
        });
        let mut parts: VecDeque<MetadataPart> =
            (0..2).map(|copy| MetadataPart::Superblock { copy }).collect();
        let generation = self.root_generation;
        parts.extend((0..2).map(|copy| MetadataPart::Root { generation, copy }));
        let pages = self.state.index.all().filter_map(|(id, page)| Some((id, page.stored?)));
        parts.extend(pages.map(|(id, stored)| MetadataPart::IndexPage { id, stored }));
        let pages = self.state.crcs.pages();
        parts.extend(pages.map(|(number, stored)| MetadataPart::CrcPage { number, stored }));
        parts.extend(self.newest_map_slot().map(|(slot, order)| MetadataPart::Map { slot, order }));
        self.check = Some(MetadataCheck { token, parts, in_flight, bad });
        self.advance_check();
    }

    /// Ends the check after the reads in flight. A complete check of a large disk takes hours.
    pub(crate) fn cancel_check(&mut self) {
        self.check.iter_mut().for_each(|check| check.parts.clear());
    }

    /// Keeps up to `DEPTH` reads in flight, and ends the check when none is left.
    fn advance_check(&mut self) {
        while let Some(check) = &mut self.check
            && check.in_flight < DEPTH
            && let Some(part) = check.parts.pop_front()
        {
            check.in_flight += 1;
            let (offset, len) = self.byte_range_of(part);
            self.issue(IoUse::Check(part), IoKind::Read { offset, len });
        }
        if self.check.as_ref().is_some_and(|check| check.in_flight == 0) {
            self.end_check();
        }
    }

    fn end_check(&mut self) {
        let check = self.check.take().expect("a check is running");
        if check.bad > 0 {
            self.counters.bad_metadata += check.bad;
            self.checkpoint_twice();
        }
        self.done(check.token, Ok(StoreReply::Done));
    }

    fn byte_range_of(&self, part: MetadataPart) -> (u64, u64) {
        match part {
            MetadataPart::Superblock { copy: 0 } => (0, CELL_BYTES),
            MetadataPart::Superblock { .. } | MetadataPart::SuperblockRewrite => {
                ((self.layout.device_cells - 1) * CELL_BYTES, CELL_BYTES)
            }
            MetadataPart::Root { generation, copy } => {
                let len = self.root_len.next_multiple_of(CELL_BYTES);
                (self.layout.root_copy(generation, copy).offset(), len)
            }
            MetadataPart::IndexPage { stored, .. } | MetadataPart::CrcPage { stored, .. } => {
                (stored.0 * CELL_BYTES, CELL_BYTES)
            }
            MetadataPart::Map { slot, .. } => {
                let slot = self.layout.map_slot(slot);
                (slot.offset(), slot.cells * CELL_BYTES)
            }
        }
    }

    pub(crate) fn on_check_io(
        &mut self,
        part: MetadataPart,
        result: Result<Option<Bytes>, IoError>,
    ) {
        let check = self.check.as_mut().expect("a check outlives its commands");
        check.in_flight -= 1;
        let image = match (part, result) {
            // A failed write fences the store (docs/internals/store.md, rule 7).
            (MetadataPart::SuperblockRewrite, Err(_)) => return self.fence(),
            (MetadataPart::SuperblockRewrite, Ok(_)) => return self.advance_check(),
            (_, result) => result.ok().flatten(),
        };
        if image.as_ref().is_some_and(|image| self.is_foreign_superblock(part, image)) {
            return self.fence();
        }
        if !image.is_some_and(|image| self.is_intact(part, &image)) && self.is_current(part) {
            self.check.as_mut().expect("a check is running").bad += 1;
            self.rewrite_part(part);
        }
        self.advance_check();
    }

    /// Returns whether another store was formatted on this disk. A repair would then destroy that
    /// store, and hide that this one is being overwritten.
    fn is_foreign_superblock(&self, part: MetadataPart, image: &[u8]) -> bool {
        let Parsed::Valid(found) = Superblock::parse(image) else { return false };
        part == MetadataPart::Superblock { copy: 0 } && found.identity != self.identity
    }

    fn is_intact(&self, part: MetadataPart, image: &[u8]) -> bool {
        match part {
            MetadataPart::Superblock { .. } => image == self.superblock,
            MetadataPart::Root { generation, .. } => self.root_is_intact(generation, image),
            MetadataPart::IndexPage { stored, .. } => {
                Page::load(image, self.seal).is_some_and(|page| page.image(self.seal).1 == stored.1)
            }
            MetadataPart::CrcPage { stored, .. } => self.seal.sum(image) == stored.1,
            MetadataPart::Map { order, .. } => self.map_is_intact(order, image),
            MetadataPart::SuperblockRewrite => true,
        }
    }

    fn root_is_intact(&self, generation: u64, image: &[u8]) -> bool {
        let (header, body) = image.split_at(CELL_BYTES as usize);
        let room = self.layout.root_bytes() - CELL_BYTES;
        let Some(header) = RootHeader::parse(header, self.seal, room) else { return false };
        let len = (header.body_bytes as u64).next_multiple_of(CELL_BYTES) as usize;
        let Some(body) = body.get(..len) else { return false };
        let body = Bytes::copy_from_slice(body);
        header.generation == generation && Root::decode(&header, &body, self.seal).is_some()
    }

    /// Returns whether the part is still in use. A checkpoint may have replaced it during the read.
    fn is_current(&self, part: MetadataPart) -> bool {
        match part {
            // A repair could overwrite the superblock of a growth with the old one.
            MetadataPart::Superblock { .. } | MetadataPart::SuperblockRewrite => {
                self.growth.is_none()
            }
            MetadataPart::Root { generation, .. } => generation == self.root_generation,
            MetadataPart::IndexPage { id, stored } => self.state.index.image_of(id) == Some(stored),
            MetadataPart::CrcPage { number, stored } => {
                self.state.crcs.page(number) == Some(stored)
            }
            MetadataPart::Map { slot, order } => self.newest_map_slot() == Some((slot, order)),
        }
    }

    fn rewrite_part(&mut self, part: MetadataPart) {
        match part {
            MetadataPart::Superblock { .. } => {
                let (offset, _) = self.byte_range_of(part);
                let bufs = vec![self.superblock.clone()];
                self.check.as_mut().expect("a check is running").in_flight += 1;
                let kind = IoKind::Write { offset, bufs, durable: true };
                self.issue(IoUse::Check(MetadataPart::SuperblockRewrite), kind);
            }
            MetadataPart::IndexPage { id, .. } => self.state.index.mark_dirty(id),
            // Blocks under a corrupt checksum page read as corrupt until repairs restore their
            // checksums one by one. The requested checkpoints rewrite the roots.
            MetadataPart::CrcPage { .. }
            | MetadataPart::Root { .. }
            | MetadataPart::SuperblockRewrite => {}
            MetadataPart::Map { .. } => self.invalidate_map(),
        }
    }
}
