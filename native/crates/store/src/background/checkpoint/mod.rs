//! The checkpoint: merges the overlays into new index and checksum pages, then writes a root that
//! references them, which frees the metadata log up to where the checkpoint began.
//!
//! It runs beside folds and purges, which pause only while it lists the tables. Its pages may
//! therefore reflect later records too; replaying those again gives the same result. The order is:
//! pages and the root's body, sync, both root headers durably. Only then are the old page images
//! freed and the metadata log's tail advanced (docs/internals/store.md, rule 6).

mod checksums;
mod listing;

use bytes::Bytes;
use shoal_types::fast_hash::FastMap;
use shoal_types::mutant;

use crate::index::{Image, Key, MergeStep, Pins};
use crate::io::IoKind;
use crate::ondisk::layout::CELL_BYTES;
use crate::ondisk::root::{BodyWriter, RootHeader};
use crate::store::{IoUse, Store};

use checksums::CrcBatch;
use listing::{PageListing, TableListing};

/// A time slice ends after it has read or written about this many index pages, which takes a
/// fraction of a millisecond.
const SLICE_PAGES: usize = if cfg!(test) { 1 } else { 16 };
/// Old page images freed per time slice.
const FREED_PAGES: usize = if cfg!(test) { 2 } else { 1024 };

enum Phase {
    /// Listing the tables and the block counts. Folds and purges pause.
    Tables(TableListing),
    /// Merging the index from this key on.
    Index(Key),
    Checksums(CrcBatch),
    /// Listing the pages and the zones.
    Pages(PageListing),
    /// Waiting for the writes of the body.
    Body,
    Syncing,
    Header,
    /// The root is durable, and the old page images are being freed.
    Freeing,
    /// The root or a page does not fit. The previous root and the metadata log stay valid.
    Aborting,
}

/// The purpose of a checkpoint's disk command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckpointIo {
    /// A write of pages from this cell on.
    Pages(u64),
    /// A read of `count` checksum pages of the current batch.
    CrcRead { first: usize, count: usize },
    /// A write of the root, or the sync.
    Root,
}

/// A page that is about to be written.
struct NewPage {
    image: Image,
    bytes: Bytes,
    /// The number of a checksum page; `None` for an index page.
    crc_page: Option<u64>,
}

pub(crate) struct Checkpoint {
    phase: Phase,
    header: RootHeader,
    body: BodyWriter,
    in_flight: u32,
    /// The index pages that the next step merges.
    inputs: Pins,
    /// The pages of each write in flight, by first cell. Its pins keep index pages from being read
    /// before they are written.
    writes: FastMap<u64, (Vec<NewPage>, std::sync::Arc<Pins>)>,
}

impl Checkpoint {
    /// Returns whether folds and purges have to pause.
    pub fn is_listing_tables(&self) -> bool {
        matches!(self.phase, Phase::Tables(_))
    }

    /// Returns whether the write of this page is in flight.
    pub fn is_writing(&self, image: Image) -> bool {
        self.writes.values().flat_map(|(pages, _)| pages).any(|page| page.image == image)
    }

    /// Returns when unreadable checksum pages are retried, in milliseconds.
    pub fn retry_at(&self) -> Option<u64> {
        match &self.phase {
            Phase::Checksums(batch) => batch.retry_at(),
            _ => None,
        }
    }
}

impl Store {
    /// Starts a checkpoint. Every record of the metadata log must be applied to memory.
    pub(crate) fn begin_checkpoint(&mut self) -> Checkpoint {
        assert!(!self.meta_is_in_flight(), "no metadata batch is in flight");
        self.background.checkpoints_begun += 1;
        let header = RootHeader {
            generation: self.root.generation + 1,
            id: self.start_id.rotate_left(32) ^ self.background.checkpoints_begun,
            meta: self.meta_log.head,
            data: self.data_log.tail,
            entry_bytes: self.state.index.entry_bytes(),
            ..RootHeader::default()
        };
        Checkpoint {
            phase: Phase::Tables(TableListing::default()),
            body: BodyWriter::new(header.id, self.seal),
            header,
            in_flight: 0,
            inputs: Pins::default(),
            writes: FastMap::default(),
        }
    }

    /// Advances the checkpoint by one time slice. Returns whether it made progress.
    pub(crate) fn step_checkpoint(&mut self, mut job: Checkpoint) -> bool {
        let may_write = job.in_flight < self.checkpoint_depth();
        let is_drained = job.in_flight == 0;
        let stepped = match &mut job.phase {
            Phase::Tables(listing) => {
                if listing.step(&self.state, &mut job.body) {
                    job.phase = Phase::Index(Key::MIN);
                }
                true
            }
            Phase::Aborting if is_drained => {
                self.background.checkpoints_blocked = true;
                return true;
            }
            Phase::Aborting => false,
            _ if job.body.has_piece() => may_write && self.write_piece(&mut job),
            &mut Phase::Index(from) => may_write && self.merge_index(&mut job, from),
            Phase::Checksums(_) => may_write && self.merge_checksums(&mut job),
            Phase::Pages(listing) => {
                if listing.step(&mut self.state, &mut job.body) {
                    job.header.body_bytes = job.body.finish();
                    job.header.meta_end = self.meta_log.head.lsn;
                    job.phase = Phase::Body;
                }
                true
            }
            Phase::Body => is_drained && self.sync_checkpoint(&mut job),
            Phase::Syncing => is_drained && self.write_header(&mut job),
            Phase::Header => is_drained && self.commit_root(&mut job),
            Phase::Freeing if self.background.retired.is_empty() => {
                self.counters.checkpoints += 1;
                return true;
            }
            Phase::Freeing => {
                let kept = self.background.retired.len().saturating_sub(FREED_PAGES);
                self.background
                    .retired
                    .drain(kept..)
                    .for_each(|cell| self.state.space.release_page(cell));
                true
            }
        };
        self.background.checkpoint = Some(job);
        stepped
    }

    /// Completes a command of the checkpoint. `data` is `None` for a write, and for a failed read.
    pub(crate) fn on_checkpoint_io(&mut self, io: CheckpointIo, data: Option<Bytes>) {
        let job = self.background.checkpoint.as_mut().expect("a checkpoint outlives its commands");
        job.in_flight -= 1;
        match (io, &mut job.phase) {
            (CheckpointIo::Pages(cell), _) => {
                for page in job.writes.remove(&cell).expect("the write is in flight").0 {
                    let old =
                        page.crc_page.and_then(|at| self.state.crcs.set_image(at, page.image));
                    self.background.retired.extend(old);
                }
            }
            (CheckpointIo::CrcRead { first, count }, Phase::Checksums(batch)) => {
                batch.on_read(first..first + count, data, self.seal);
            }
            (CheckpointIo::CrcRead { .. } | CheckpointIo::Root, _) => {}
        }
    }

    /// Merges the changes of some index pages from the key `from` on, and writes the new pages.
    fn merge_index(&mut self, job: &mut Checkpoint, mut from: Key) -> bool {
        let mut pages = Vec::new();
        let mut pins = Pins::default();
        let mut work = 0;
        while work < SLICE_PAGES && job.inputs.is_ready() {
            let merge = match self.state.index.plan_merge(from, &mut job.inputs) {
                MergeStep::Ready(merge) => merge,
                MergeStep::Loading => break,
                MergeStep::Done => {
                    job.inputs = Pins::default();
                    job.phase = Phase::Checksums(CrcBatch::default());
                    work += 1;
                    break;
                }
            };
            work += 1 + merge.pages.len();
            let encoded = merge.pages.iter().map(|run| (run.encode_page(merge.pg()), None));
            let Some(mut new) = self.place_pages(encoded.collect()) else {
                job.phase = Phase::Aborting;
                break;
            };
            from = merge.next();
            job.phase = Phase::Index(from);
            mutant!(PageInPlace => self.reuse_first_cell(&mut new, merge.first_replaced()));
            let images: Vec<Image> = new.iter().map(|page| page.image).collect();
            let retired = self.state.index.install(merge, &images, &mut pins);
            let is_retired = |cell: &u64| images.iter().all(|image| image.cell != *cell);
            self.background.retired.extend(retired.into_iter().filter(is_retired));
            pages.append(&mut new);
        }
        self.write_pages(job, pages, pins);
        work > 0
    }

    /// The mutant `PageInPlace`: writes the first new page over the image of an old one.
    fn reuse_first_cell(&mut self, new: &mut [NewPage], old: Option<Key>) {
        if let Some((page, (_, old))) =
            new.first_mut().zip(old.and_then(|key| self.state.index.page(key)))
        {
            self.state.space.release_page(std::mem::replace(&mut page.image.cell, old.cell));
        }
    }

    /// Allocates a cell for each page, which comes with its number if it holds checksums. Returns
    /// `None` if there are too few, which admission control is meant to prevent.
    fn place_pages(&mut self, pages: Vec<(Vec<u8>, Option<u64>)>) -> Option<Vec<NewPage>> {
        let space = &mut self.state.space;
        if space.free_for_pages() < pages.len() as u64 {
            return None;
        }
        let place = |(bytes, crc_page): (Vec<u8>, _)| {
            let cell = space.allocate_page().expect("a cell is free");
            NewPage {
                image: Image { cell, crc: self.seal.sum(&bytes) },
                bytes: bytes.into(),
                crc_page,
            }
        };
        Some(pages.into_iter().map(place).collect())
    }

    /// Writes pages, those in adjacent cells together.
    fn write_pages(&mut self, job: &mut Checkpoint, mut pages: Vec<NewPage>, pins: Pins) {
        let pins = std::sync::Arc::new(pins);
        while let Some(first) = pages.first().map(|page| page.image.cell) {
            let adjacent =
                pages.iter().zip(first..).take_while(|(page, cell)| page.image.cell == *cell);
            let written: Vec<NewPage> = pages.drain(..adjacent.count()).collect();
            let bufs = written.iter().map(|page| page.bytes.clone()).collect();
            job.writes.insert(first, (written, pins.clone()));
            self.write_for(job, CheckpointIo::Pages(first), first * CELL_BYTES, bufs, false);
        }
    }

    /// Writes the next piece of the body to both copies of the root.
    fn write_piece(&mut self, job: &mut Checkpoint) -> bool {
        let (offset, piece) = job.body.take_piece().expect("a piece is complete");
        if offset + piece.len() as u64 > self.layout.root_bytes() {
            job.phase = Phase::Aborting;
        } else {
            self.write_root_copies(job, offset, &piece, false);
        }
        true
    }

    fn sync_checkpoint(&mut self, job: &mut Checkpoint) -> bool {
        job.phase = Phase::Syncing;
        mutant!(RootBeforePages => return true);
        // Pages may have spilled from the log device to the disk.
        for device in self.layout.devices() {
            job.in_flight += 1;
            self.issue(IoUse::Checkpoint(CheckpointIo::Root), IoKind::Sync(*device));
        }
        true
    }

    fn write_header(&mut self, job: &mut Checkpoint) -> bool {
        mutant!(RootNamesLaterPosition => job.header.meta = self.meta_log.head);
        self.write_root_copies(job, 0, &job.header.encode(self.seal), true);
        job.phase = Phase::Header;
        true
    }

    fn commit_root(&mut self, job: &mut Checkpoint) -> bool {
        self.root = job.header;
        self.meta_log.advance_tail(job.header.meta);
        job.phase = Phase::Freeing;
        true
    }

    fn write_root_copies(
        &mut self,
        job: &mut Checkpoint,
        offset: u64,
        bytes: &Bytes,
        durable: bool,
    ) {
        for copy in 0..2 {
            let offset = self.layout.root_copy(job.header.generation, copy).offset() + offset;
            self.write_for(job, CheckpointIo::Root, offset, vec![bytes.clone()], durable);
        }
    }

    fn write_for(
        &mut self,
        job: &mut Checkpoint,
        io: CheckpointIo,
        offset: u64,
        bufs: Vec<Bytes>,
        durable: bool,
    ) {
        self.counters.checkpoint_bytes += bufs.iter().map(|buf| buf.len() as u64).sum::<u64>();
        job.in_flight += 1;
        self.issue(IoUse::Checkpoint(io), IoKind::Write { offset, bufs, durable });
    }
}
