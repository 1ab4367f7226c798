//! The checkpoint job: writes modified index and checksum pages to new cells, then a new root that
//! references them, which frees the metadata log.
//!
//! The order is: pages, sync, both root copies durably. Only then are the old page images freed and
//! the metadata log's tail advanced. Until then the previous root and everything it references stay
//! untouched (docs/internals/store.md, rule 6).

use std::collections::VecDeque;

use bytes::Bytes;
use shoal_types::mutant;

use crate::background::Job;
use crate::io::{IoKind, READ_RETRY_MS};
use crate::ondisk::batch::LogPoint;
use crate::ondisk::layout::CELL_BYTES;
use crate::ondisk::root::{CrcRef, IndexRef, Root};
use crate::store::{IoUse, Store};

/// Maximum number of checksum pages that a checkpoint reads concurrently.
const CRC_READS_MAX: usize = 32;

enum Phase {
    Pages,
    Syncing,
    Root,
    /// The root is durable, and the old page images are being freed.
    Freeing,
}

/// Old page images freed per time slice, which takes a fraction of a millisecond. Until a page's
/// turn, memory still refers to its old image and keeps the newer changes.
const FREED_PAGES: usize = if cfg!(test) { 2 } else { 1024 };

pub(crate) struct Checkpoint {
    phase: Phase,
    /// The new root's replay position in the metadata log: the head, which does not move during a
    /// checkpoint.
    meta: LogPoint,
    pages: VecDeque<u32>,
    crc_pages: VecDeque<u64>,
    crc_reads: usize,
    /// Checksum pages that could not be read, the number of retries so far, and the time of the
    /// next.
    unread: Vec<u64>,
    tries: usize,
    retry_at: Option<u64>,
    /// (page, cell, checksum) of each new image.
    new_pages: Vec<(u32, u64, u32)>,
    new_crc_pages: Vec<(u64, u64, u32)>,
    root_len: u64,
    /// Cells of dropped pages that this root frees. Pages dropped later wait for the next root.
    retired: Vec<u64>,
}

impl Store {
    pub(crate) fn begin_checkpoint(&mut self) -> Checkpoint {
        assert!(!self.meta_is_in_flight(), "no metadata batch is in flight");
        Checkpoint {
            phase: Phase::Pages,
            meta: self.meta_log.head,
            pages: self.state.index.dirty_pages().into(),
            crc_pages: self.state.crcs.dirty_pages().into(),
            crc_reads: 0,
            unread: Vec::new(),
            tries: 0,
            retry_at: None,
            new_pages: Vec::new(),
            new_crc_pages: Vec::new(),
            root_len: 0,
            retired: std::mem::take(&mut self.state.index.retired),
        }
    }

    /// Advances the checkpoint. Returns whether it made progress.
    pub(crate) fn step_checkpoint(&mut self, mut job: Checkpoint) -> bool {
        let stepped = match job.phase {
            Phase::Pages => self.step_pages(&mut job),
            Phase::Syncing if self.background.is_drained() => {
                if !self.write_root(&mut job) {
                    self.abort_checkpoint(job);
                    return true;
                }
                job.phase = Phase::Root;
                true
            }
            Phase::Root if self.background.is_drained() => {
                self.root_generation += 1;
                self.root_len = job.root_len;
                job.phase = Phase::Freeing;
                true
            }
            Phase::Freeing => {
                if self.free_images(&mut job) {
                    self.meta_log.advance_tail(job.meta);
                    self.counters.checkpoints += 1;
                    self.end_job();
                    return true;
                }
                true
            }
            _ => false,
        };
        self.background.job = Some(Job::Checkpoint(job));
        stepped
    }

    pub(crate) fn on_job_crc_page(&mut self, number: u64, image: Option<Bytes>) {
        let Some(Job::Checkpoint(mut job)) = self.background.job.take() else {
            unreachable!("only a checkpoint reads checksum pages here");
        };
        job.crc_reads -= 1;
        let stored = self.state.crcs.page(number).expect("only stored pages are read");
        // Losing a page makes 1,024 intact blocks read as corrupt, so retry first. A checksum
        // mismatch is retried once; an I/O error may be transient and gets the full backoff.
        let max_tries = if image.is_some() { 1 } else { READ_RETRY_MS.len() };
        let image = image.filter(|i| self.seal.sum(i) == stored.1);
        if image.is_none() && job.tries < max_tries {
            job.unread.push(number);
        } else {
            // The page is corrupt. Checksums that are not in memory are lost, and their blocks read
            // as corrupt until another replica confirms them. Waiting longer is not an option,
            // because folds cannot finish without checkpoints.
            self.counters.bad_blocks += u64::from(image.is_none());
            self.write_crc_page(&mut job, number, image.as_deref());
        }
        self.background.job = Some(Job::Checkpoint(job));
    }

    /// Queues page writes, up to a bounded number at a time.
    fn step_pages(&mut self, job: &mut Checkpoint) -> bool {
        let depth = self.budget.background_depth.max(1) as usize;
        let mut stepped = false;
        while self.background.writes.len() < depth
            && let Some(id) = job.pages.pop_front()
        {
            let (image, crc) = self.state.index.page_ref(id).page.image(self.seal);
            let cell = self.cell_for_index_page(id);
            self.write_page(cell, image);
            job.new_pages.push((id, cell, crc));
            stepped = true;
        }
        while self.background.writes.len() < depth
            && job.crc_reads < CRC_READS_MAX
            && let Some(number) = job.crc_pages.pop_front()
        {
            stepped = true;
            let Some((cell, _)) = self.state.crcs.page(number) else {
                self.write_crc_page(job, number, None);
                continue;
            };
            job.crc_reads += 1;
            let kind = IoKind::Read { offset: cell * CELL_BYTES, len: CELL_BYTES };
            self.issue(IoUse::JobCrcPage(number), kind);
        }
        let all = job.pages.is_empty() && job.crc_pages.is_empty() && job.crc_reads == 0;
        if all && !job.unread.is_empty() {
            return job.retry_reads(self.now_ms()) || stepped;
        }
        if all && self.background.is_drained() {
            job.phase = Phase::Syncing;
            mutant!(RootBeforePages => return true);
            self.issue_sync();
            return true;
        }
        stepped
    }

    fn write_crc_page(&mut self, job: &mut Checkpoint, number: u64, base: Option<&[u8]>) {
        let image = self.state.crcs.merge(number, base);
        let crc = self.seal.sum(&image);
        let cell = self.allocate_page_cell();
        self.write_page(cell, image);
        job.new_crc_pages.push((number, cell, crc));
    }

    /// Returns a new cell for index page `id`. The durable root still references the old one.
    fn cell_for_index_page(&mut self, id: u32) -> u64 {
        mutant!(PageInPlace => if let Some(old) = self.state.index.image_of(id) { return old.0 });
        self.allocate_page_cell()
    }

    fn allocate_page_cell(&mut self) -> u64 {
        self.state.space.allocate(1).expect("admission leaves room for pages").0
    }

    fn write_page(&mut self, cell: u64, image: Vec<u8>) {
        self.counters.checkpoint_bytes += CELL_BYTES;
        self.background.writes.push_back((cell * CELL_BYTES, vec![Bytes::from(image)]));
    }

    /// Writes both copies of the new root. Returns false if it does not fit in its region, which
    /// admission control is meant to prevent.
    fn write_root(&mut self, job: &mut Checkpoint) -> bool {
        assert_eq!(self.meta_log.head.lsn, job.meta.lsn, "nothing is logged during a checkpoint");
        assert!(job.pages.is_empty() && job.crc_pages.is_empty(), "a root follows all its pages");
        let root = self.build_root(job);
        let bytes = root.encode(self.seal);
        job.root_len = bytes.len() as u64;
        if job.root_len > self.layout.root_bytes() {
            return false;
        }
        for copy in 0..2 {
            let region = self.layout.root_copy(root.generation, copy);
            self.counters.checkpoint_bytes += bytes.len() as u64;
            let bufs = vec![bytes.clone()];
            self.background.in_flight += 1;
            let kind = IoKind::Write { offset: region.offset(), bufs, durable: true };
            self.issue(IoUse::Job, kind);
        }
        true
    }

    /// Discards the new page images. The previous root, its pages and the metadata log stay valid.
    fn abort_checkpoint(&mut self, job: Checkpoint) {
        let state = &mut self.state;
        let images = job.new_pages.iter().map(|(_, cell, _)| *cell);
        images.for_each(|cell| state.space.release(cell));
        for (number, cell, _) in job.new_crc_pages {
            state.crcs.abort_merge(number);
            state.space.release(cell);
        }
        state.index.retired.extend(job.retired);
        self.background.block_checkpoints();
    }

    fn build_root(&self, job: &Checkpoint) -> Root {
        let state = &self.state;
        let fresh: std::collections::BTreeMap<u32, (u64, u32)> =
            job.new_pages.iter().map(|(id, cell, crc)| (*id, (*cell, *crc))).collect();
        let index = state.index.all().map(|(id, page)| {
            let stored = fresh.get(&id).copied().or(page.stored);
            let (cell, crc) = stored.expect("a page that is not dirty has an image");
            let page = &page.page;
            IndexRef { pg: page.pg(), start: page.start(), depth: page.depth(), cell, crc }
        });
        let mut crcs: std::collections::BTreeMap<u64, (u64, u32)> = state.crcs.pages().collect();
        crcs.extend(job.new_crc_pages.iter().map(|(n, cell, crc)| (*n, (*cell, *crc))));
        let crcs = crcs.into_iter().map(|(number, (cell, crc))| CrcRef { number, cell, crc });
        Root {
            generation: self.root_generation + 1,
            meta: job.meta,
            data: self.data_log.tail,
            index: index.collect(),
            crcs: crcs.collect(),
            tables: state.tables.all(),
        }
    }

    /// Switches a bounded number of pages to their new images and frees the old ones. Returns true
    /// when all are done.
    fn free_images(&mut self, job: &mut Checkpoint) -> bool {
        let state = &mut self.state;
        for _ in 0..FREED_PAGES {
            let old = if let Some((id, cell, crc)) = job.new_pages.pop() {
                let old = state.index.stored(id, cell, crc);
                mutant!(PageInPlace => let old = old.filter(|old| *old != cell));
                old
            } else if let Some((number, cell, crc)) = job.new_crc_pages.pop() {
                state.crcs.stored(number, cell, crc)
            } else if let Some(cell) = job.retired.pop() {
                Some(cell)
            } else {
                return true;
            };
            old.into_iter().for_each(|cell| state.space.release(cell));
        }
        false
    }
}

impl Checkpoint {
    pub fn has_slices(&self) -> bool {
        matches!(self.phase, Phase::Freeing)
    }

    /// Returns when unreadable pages are retried, in milliseconds.
    pub fn retry_at(&self) -> Option<u64> {
        self.retry_at
    }

    /// Requeues the unreadable pages if their backoff has expired. Returns whether it has.
    fn retry_reads(&mut self, now_ms: u64) -> bool {
        let due = *self.retry_at.get_or_insert(now_ms + READ_RETRY_MS[self.tries]);
        if now_ms < due {
            return false;
        }
        self.tries += 1;
        self.retry_at = None;
        self.crc_pages.extend(self.unread.drain(..));
        true
    }
}
