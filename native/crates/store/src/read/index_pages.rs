//! Reads the index pages that requests and jobs have asked the cache for.
//!
//! A page that stays unreadable loses only its key range, which the tables record. Reads of that range
//! then fail, so that it never looks unwritten (docs/internals/store.md, "Lost index pages").

use std::collections::BTreeSet;

use bytes::Bytes;
use shoal_types::erasure::AREA_BLOCKS;
use shoal_types::fast_hash::FastMap;
use shoal_types::{PgId, VolumeId, mutant};

use crate::index::page::Run;
use crate::index::{Key, KeyRange, PageRead};
use crate::io::{IoKind, READ_RETRY_MS};
use crate::ondisk::layout::CELL_BYTES;
use crate::store::{IoUse, Store};

/// A disk that has lost more pages than this is fenced. It is failing as a whole.
const LOST_PAGES_MAX: usize = 256;

struct Attempt {
    read: PageRead,
    /// The number of failures so far.
    failures: usize,
    /// Whether the superblock is being read, to tell a bad sector from an unresponsive disk.
    is_probing: bool,
}

/// The page reads that are in flight or wait for a retry.
#[derive(Default)]
pub(crate) struct IndexReads {
    /// Keyed by the page's cell.
    in_flight: FastMap<u64, Attempt>,
    /// Each with its time in milliseconds.
    retries: Vec<(u64, Attempt)>,
}

impl IndexReads {
    pub fn len(&self) -> usize {
        self.in_flight.len() + self.retries.len()
    }

    /// Returns the time of the next retry, in milliseconds.
    pub fn retry_at(&self) -> Option<u64> {
        self.retries.iter().map(|(at, _)| *at).min()
    }
}

impl Store {
    /// Returns the PGs of which an index page was lost. Their replicas must be dropped and rebuilt.
    pub fn damaged_pgs(&self) -> Vec<PgId> {
        let tables = &self.state.tables;
        let damaged = tables.lost().flat_map(|keys| tables.live_descendants(keys.pg));
        let mut pgs: Vec<PgId> = damaged.map(|(_, pg)| pg).collect();
        pgs.sort_unstable();
        pgs.dedup();
        pgs
    }

    /// Returns the volumes whose entries a lost index page may have held.
    pub fn damaged_volumes(&self) -> BTreeSet<VolumeId> {
        let tables = &self.state.tables;
        tables.lost().flat_map(|keys| tables.layers_within(keys)).map(|row| row.volume).collect()
    }

    /// Returns whether every index page is in memory, so that no request has to load any.
    pub(crate) fn index_is_cached(&self) -> bool {
        self.state.index.is_all_cached(self.index_reads.len())
    }

    /// Issues the reads that were requested, and the retries that are due.
    pub(crate) fn start_index_reads(&mut self) {
        for read in self.state.index.take_reads() {
            self.issue_index_read(Attempt { read, failures: 0, is_probing: false });
        }
        let now_ms = self.now_ms();
        let due: Vec<_> =
            self.index_reads.retries.extract_if(.., |(at, _)| *at <= now_ms).collect();
        due.into_iter().for_each(|(_, attempt)| self.issue_index_read(attempt));
    }

    fn issue_index_read(&mut self, attempt: Attempt) {
        let cell = attempt.read.image.cell;
        let offset =
            if attempt.is_probing { self.layout.superblock_near(cell) } else { cell * CELL_BYTES };
        self.counters.index_reads += 1;
        self.index_reads.in_flight.insert(cell, attempt);
        self.issue(IoUse::IndexPage(cell), IoKind::Read { offset, len: CELL_BYTES });
    }

    /// Completes the read of the page in `cell`; `bytes` is `None` if it failed.
    pub(crate) fn on_index_page(&mut self, cell: u64, bytes: Option<Bytes>) {
        let mut attempt = self.index_reads.in_flight.remove(&cell).expect("the page is being read");
        let PageRead { page, image, .. } = attempt.read;
        let intact = bytes.as_ref().filter(|bytes| self.seal.sum(bytes) == image.crc);
        if let Some(run) = intact.and_then(|bytes| Run::decode_page(bytes, page.pg)) {
            attempt.read.complete(run);
        } else if attempt.is_probing && bytes.is_none() {
            return self.fence();
        } else if bytes.is_some() && attempt.failures > 0 {
            self.lose_page(attempt.read);
        } else {
            attempt.is_probing = attempt.failures == READ_RETRY_MS.len();
            let pause_ms = READ_RETRY_MS.get(attempt.failures).unwrap_or(&0);
            attempt.failures += 1;
            return self.index_reads.retries.push((self.now_ms() + pause_ms, attempt));
        }
        if !self.is_fenced() {
            self.start_loaded_reads();
        }
    }

    /// Replaces a page by an empty one, and records its range as lost.
    fn lose_page(&mut self, read: PageRead) {
        let state = &mut self.state;
        if state.tables.lost().len() >= LOST_PAGES_MAX {
            return self.fence();
        }
        let (keys, _) =
            state.index.page(read.page).expect("a page is replaced only once it is read");
        // The pages of a purged PG remain until the next checkpoint.
        let is_recorded = state.tables.has_pg(keys.pg);
        mutant!(BadPageReadsAbsent => let is_recorded = false);
        if is_recorded {
            state.tables.add_lost(with_shard_rows(keys));
        }
        state.index.rewrite(read.page);
        read.complete(Run::default());
        self.counters.bad_metadata += 1;
        self.checkpoint();
    }
}

/// Extends a lost range to the start of a volume whose pending shards it may include. They follow
/// the volume's blocks, and any of its rows may be outdated without them.
fn with_shard_rows(mut keys: KeyRange) -> KeyRange {
    let ends_in_area = Key { pg: keys.pg, chunk: keys.last }.first_block() >= AREA_BLOCKS;
    if ends_in_area || keys.first.tree != keys.last.tree {
        keys.first = KeyRange::of_chunks(keys.pg, keys.first.tree, 0, 0).first;
    }
    keys
}
