//! Verifies the store's on-disk metadata for a scrub: superblocks, root, index pages, checksum
//! pages and the saved cluster state.
//!
//! Corrupt metadata is rewritten from memory: a superblock immediately, cached pages and roots by the
//! next two checkpoints, and the cluster state when it is next saved.

use bytes::Bytes;
use shoal_types::{StoreError, StoreReply};

use crate::index::{Image, Key};
use crate::io::{IoError, IoKind};
use crate::ondisk::layout::CELL_BYTES;
use crate::ondisk::root::RootHeader;
use crate::ondisk::superblock::{Parsed, Superblock, encode_label, parse_label};
use crate::state_backup::MapOrder;
use crate::store::{IoUse, Store};

/// Number of concurrent reads. It is low because a large disk has millions of pages and client I/O
/// queues behind them.
const DEPTH: u32 = 2;

/// The piece of metadata that one disk command of a check concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MetadataPart {
    /// A read of one superblock copy. Copies 2 and 3 are the labels of the log device.
    Superblock {
        copy: u8,
    },
    /// The write that replaces a corrupt superblock copy.
    SuperblockRewrite,
    /// The header of a copy of the newest root, or one piece of its body.
    Root {
        generation: u64,
        copy: u64,
        piece: Option<u64>,
    },
    IndexPage {
        /// The page's last key.
        page: Key,
        image: Image,
    },
    CrcPage {
        number: u64,
        image: Image,
    },
    /// The newest cluster state.
    Map {
        slot: u64,
        order: MapOrder,
    },
}

pub(crate) struct MetadataCheck {
    pub token: u64,
    /// The part to read next, which may have been replaced since.
    next: Option<MetadataPart>,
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
        let next = Some(MetadataPart::Superblock { copy: 0 });
        self.check = Some(MetadataCheck { token, next, in_flight, bad });
        self.advance_check();
    }

    /// Ends the check after the reads in flight. A complete check of a large disk takes hours.
    pub(crate) fn cancel_check(&mut self) {
        self.check.iter_mut().for_each(|check| check.next = None);
    }

    /// Keeps up to `DEPTH` reads in flight, and ends the check when none is left.
    fn advance_check(&mut self) {
        while let Some(MetadataCheck { next: Some(part), in_flight: ..DEPTH, .. }) = self.check {
            let next = self.part_after(part);
            let is_read = matches!(part, MetadataPart::Superblock { .. })
                || (self.is_current(part) && !self.is_being_written(part));
            let check = self.check.as_mut().expect("a check is running");
            check.next = next;
            if is_read {
                check.in_flight += 1;
                let (offset, len) = self.byte_range_of(part);
                self.issue(IoUse::Check(part), IoKind::Read { offset, len });
            }
        }
        if self.check.as_ref().is_some_and(|check| check.in_flight == 0) {
            self.end_check();
        }
    }

    /// Returns the part that follows in a check.
    fn part_after(&self, part: MetadataPart) -> Option<MetadataPart> {
        let (generation, devices) = (self.root.generation, self.layout.devices().len());
        let root = |copy, piece| Some(MetadataPart::Root { generation, copy, piece });
        let map = || self.newest_map_slot().map(|(slot, order)| MetadataPart::Map { slot, order });
        let crc_page = |first| {
            let found = self.state.crcs.pages_from(first).next();
            found.map(|(number, image)| MetadataPart::CrcPage { number, image }).or_else(map)
        };
        let index_page = |first| match self.state.index.pages_from(first).next() {
            Some((pg, page, image)) => {
                Some(MetadataPart::IndexPage { page: Key { pg, chunk: page.last }, image })
            }
            None => crc_page(0),
        };
        match part {
            MetadataPart::Superblock { copy } if usize::from(copy) + 1 < 2 * devices => {
                Some(MetadataPart::Superblock { copy: copy + 1 })
            }
            MetadataPart::Superblock { .. } | MetadataPart::SuperblockRewrite => root(0, None),
            MetadataPart::Root { copy, piece, .. } => match piece.map_or(0, |piece| piece + 1) {
                next if next < self.root.pieces() => root(copy, Some(next)),
                _ if copy == 0 => root(1, None),
                _ => index_page(Key::MIN),
            },
            MetadataPart::IndexPage { page, .. } => index_page(page.next()),
            MetadataPart::CrcPage { number, .. } => crc_page(number + 1),
            MetadataPart::Map { .. } => None,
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
            MetadataPart::Superblock { copy: copy @ 2.. } => {
                let labels = self.layout.label_offsets().expect("the store has a log device");
                (labels[usize::from(copy) - 2], CELL_BYTES)
            }
            MetadataPart::Superblock { .. } | MetadataPart::SuperblockRewrite => {
                ((self.layout.device_cells - 1) * CELL_BYTES, CELL_BYTES)
            }
            MetadataPart::Root { generation, copy, piece } => {
                let (offset, len) =
                    piece.map_or((0, CELL_BYTES), |piece| self.root.piece_range(piece));
                (self.layout.root_copy(generation, copy).offset() + offset, len)
            }
            MetadataPart::IndexPage { image, .. } | MetadataPart::CrcPage { image, .. } => {
                (image.cell * CELL_BYTES, CELL_BYTES)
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
        let owner = match Superblock::parse(image) {
            Parsed::Valid(found) => Some(found.identity),
            _ => parse_label(image),
        };
        matches!(part, MetadataPart::Superblock { copy: 0 | 2 })
            && owner.is_some_and(|owner| owner != self.identity)
    }

    fn superblock_image(&self, copy: u8) -> Bytes {
        if copy < 2 { self.superblock.clone() } else { encode_label(&self.identity) }
    }

    fn is_intact(&self, part: MetadataPart, image: &[u8]) -> bool {
        match part {
            MetadataPart::Superblock { copy } => image == self.superblock_image(copy),
            MetadataPart::Root { piece: None, .. } => {
                RootHeader::parse(image, self.seal, u64::MAX) == Some(self.root)
            }
            MetadataPart::Root { piece: Some(piece), .. } => {
                self.root.open_piece(piece, image, self.seal).is_some()
            }
            MetadataPart::IndexPage { image: stored, .. }
            | MetadataPart::CrcPage { image: stored, .. } => self.seal.sum(image) == stored.crc,
            MetadataPart::Map { order, .. } => self.map_is_intact(order, image),
            MetadataPart::SuperblockRewrite => true,
        }
    }

    /// Returns whether the part is an index page whose image is not on the disk yet.
    fn is_being_written(&self, part: MetadataPart) -> bool {
        let MetadataPart::IndexPage { image, .. } = part else { return false };
        self.background.checkpoint.as_ref().is_some_and(|checkpoint| checkpoint.is_writing(image))
    }

    /// Returns whether the part is still in use. A checkpoint may have replaced it during the read.
    fn is_current(&self, part: MetadataPart) -> bool {
        match part {
            // A repair could overwrite the superblock of a growth with the old one.
            MetadataPart::Superblock { .. } | MetadataPart::SuperblockRewrite => {
                self.growth.is_none()
            }
            MetadataPart::Root { generation, .. } => generation == self.root.generation,
            MetadataPart::IndexPage { page, image } => {
                self.state.index.page(page).is_some_and(|(_, now)| now == image)
            }
            MetadataPart::CrcPage { number, image } => self.state.crcs.page(number) == Some(image),
            MetadataPart::Map { slot, order } => self.newest_map_slot() == Some((slot, order)),
        }
    }

    fn rewrite_part(&mut self, part: MetadataPart) {
        match part {
            MetadataPart::Superblock { copy } => {
                let (offset, _) = self.byte_range_of(part);
                let bufs = vec![self.superblock_image(copy)];
                self.check.as_mut().expect("a check is running").in_flight += 1;
                let kind = IoKind::Write { offset, bufs, durable: true };
                self.issue(IoUse::Check(MetadataPart::SuperblockRewrite), kind);
            }
            MetadataPart::IndexPage { page, .. } => self.state.index.rewrite(page),
            // Blocks under a corrupt checksum page read as corrupt until repairs restore their
            // checksums one by one. The requested checkpoints rewrite the roots.
            MetadataPart::CrcPage { .. }
            | MetadataPart::Root { .. }
            | MetadataPart::SuperblockRewrite => {}
            MetadataPart::Map { .. } => self.invalidate_map(),
        }
    }
}
