//! The reader, which owns all reads and lists in progress. It looks up the blocks, fetches cells and
//! checksum pages in parallel, verifies and replies.
//!
//! A read waits until every earlier change to its blocks is durable, so it never returns data that
//! a crash could lose. A fold may overwrite a cell during the read; the checksum then fails, the
//! lookup has changed, and the read restarts. The first mismatch always restarts it, because a
//! checksum that arrived after the data may belong to newer data without the lookup appearing
//! changed.
//!
//! A lookup may have to wait for an index page. Later ops on its blocks then wait for it.

mod failed_cells;
pub(crate) mod index_pages;
mod list;
mod packed;
mod plan;
pub(crate) mod repair;
pub(crate) mod resolve;

pub use plan::{CellRead, ReadPlan};

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use shoal_types::checksum::block_crc_before;
use shoal_types::message::BlockState;
use shoal_types::{BLOCK_BYTES, BlockBytes, LayerId, PgId, StoreError, StoreOp, StoreReply};

use crate::context::{Context, IoUse};
use crate::index::{FoundEntry, Image, IndexedBlock, NotCached, PackedPiece, Pins, Place, Stamp};
use crate::read::failed_cells::FailedCells;
use crate::read::list::List;
use crate::read::repair::{CorruptBlock, Replacement};
use crate::read::resolve::Resolve;
use crate::state::crc_table::{CrcTable, UNKNOWN};
use crate::state::dirty::{Content, DirtyBlock};
use crate::state::{BlockAt, State};
use crate::write::change::{Change, DIRECT_BLOCKS_MIN, LOST_MARKER};
use crate::write::queue::{CommitQueue, PendingOp};

/// Maximum number of restarts of one read.
const RESTARTS_MAX: u32 = 8;

/// Consecutive blocks, as (PG, layer, first block, number of blocks).
pub(crate) type BlockRun = (PgId, LayerId, u64, u32);

#[derive(Clone, Copy)]
pub(crate) struct Request {
    token: u64,
    pg: PgId,
    layer: LayerId,
    block: u64,
    blocks: u64,
    mode: ReadMode,
    restarts: u32,
}

/// What the caller wants from a read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadMode {
    Content,
    /// The content with version and stamp.
    Versioned,
    /// Reads one block with its version, and returns it as lost if it is corrupt.
    Description,
    /// Returns the versions and checksums of blocks without reading their cells. Blocks with data
    /// are returned as lost.
    Checksums,
    /// Verifies one block and, if it is corrupt, replaces it with this token's entry in
    /// `Reader::repairs`.
    Repair,
    /// Reads the content of blocks for the job that compresses them. It never restarts, because no
    /// fold runs meanwhile.
    Pack,
}

/// The progress of one block of a read.
enum Fetch {
    State(BlockState),
    /// Being read from this cell. If `crc` is `None`, its checksum page is being read too.
    Cell {
        cell: u64,
        crc: Option<u32>,
    },
    /// The block is being read from the disk as a part of this compressed piece.
    Packed {
        piece: PackedPiece,
        crc: u32,
    },
}

impl Fetch {
    /// Returns the block's cell or the first one of its piece, and its checksum if that is known.
    fn location(&self) -> Option<(u64, Option<u32>)> {
        match *self {
            Self::State(_) => None,
            Self::Cell { cell, crc } => Some((cell, crc)),
            Self::Packed { piece, crc } => Some((piece.cells().start, Some(crc))),
        }
    }
}

/// One disk read, which covers consecutive cells.
struct Part {
    /// Index of its first block within the read.
    first: usize,
    blocks: usize,
    data: Option<Bytes>,
}

struct Read {
    request: Request,
    stamps: Vec<Stamp>,
    blocks: Vec<Fetch>,
    parts: Vec<Part>,
    /// The packed pieces, each with its cells once they have been read.
    pieces: Vec<(PackedPiece, Option<Bytes>)>,
    /// Number of parts, pieces and checksum pages still in flight.
    left: u32,
    /// The first block whose cell or checksum page could not be read.
    bad: Option<u64>,
    /// The index pages that this read keeps in memory, if it has waited for them or restarted.
    _pins: Pins,
}

enum Waiting {
    /// A waiting read, with the number of the first op that follows it.
    Read(Request, u64),
    List(Box<List>),
    Reply(u64, Result<StoreReply, StoreError>),
}

/// A request that looks up a run of blocks.
enum Lookup {
    Read(Request),
    Resolve(Resolve),
}

/// A lookup that waits for index pages.
struct Loading {
    pins: Pins,
    /// The number of the first op that follows it.
    next_op: u64,
    lookup: Lookup,
}

impl Lookup {
    fn depends_on(&self, change: &Change) -> bool {
        match (self, change) {
            (Self::Read(read), _) => change.touches(read.pg, read.layer, read.block, read.blocks),
            (Self::Resolve(run), Change::Assign(assign)) => {
                assign.volume == run.volume
                    && change.touches(run.pg, assign.layer, run.block, run.blocks)
            }
            (Self::Resolve(_), change) => !matches!(change, Change::Raise(_)),
        }
    }
}

#[derive(Default)]
pub(crate) struct Reader {
    running: BTreeMap<u64, Read>,
    next: u64,
    /// Requests that wait for the op with this number to become durable.
    waiting: Vec<(u64, Waiting)>,
    loading: Vec<Loading>,
    /// The lists that need more time slices.
    lists: VecDeque<List>,
    /// Checksum pages in flight: the requested image, and the reads that need it.
    pages: BTreeMap<u64, (Image, Vec<u64>)>,
    /// The replacement data of each repair whose read is in flight, by token.
    repairs: BTreeMap<u64, Replacement>,
    /// The half chunks that were read for compression, until the pack job takes them.
    units: Vec<(usize, Vec<(Bytes, u32)>)>,
    /// The cells for which the disk has returned an error.
    unreadable: FailedCells,
    /// Cells whose block was reported as corrupt.
    bad: FailedCells,
}

impl Reader {
    pub fn is_empty(&self) -> bool {
        self.running.is_empty()
            && self.waiting.is_empty()
            && self.loading.is_empty()
            && self.lists.is_empty()
    }

    pub fn drain_tokens(&mut self) -> Vec<u64> {
        self.repairs.clear();
        let waiting = self.waiting.drain(..).map(|(_, waiting)| match waiting {
            Waiting::Read(request, _) => request.token,
            Waiting::List(list) => list.token,
            Waiting::Reply(token, _) => token,
        });
        let loading = self.loading.drain(..).filter_map(|loading| match loading.lookup {
            Lookup::Read(request) => request.driver_token(),
            Lookup::Resolve(resolve) => Some(resolve.token),
        });
        let lists = self.lists.drain(..).map(|list| list.token);
        let running = std::mem::take(&mut self.running).into_values();
        let running = running.filter_map(|read| read.request.driver_token());
        waiting.chain(loading).chain(lists).chain(running).collect()
    }

    /// Returns whether an op has to wait for a lookup or a list that was submitted before it.
    pub fn must_precede(&self, op: &PendingOp) -> bool {
        let drops = |list: &List| matches!(op.change, Change::DropPg { pg } if pg == list.pg);
        self.loading.iter().any(|one| one.next_op <= op.number && one.lookup.depends_on(&op.change))
            || self.lists.iter().any(|list| list.next_op <= op.number && drops(list))
    }

    /// Starts a read once the earlier ops on its blocks are durable.
    pub fn submit(&mut self, request: Request, queue: &CommitQueue, cx: &mut Context) {
        let Request { pg, layer, block, blocks, .. } = request;
        match queue.last_touching(pg, layer, block, blocks) {
            Some(after) => self.waiting.push((after, Waiting::Read(request, queue.next_op()))),
            None => self.start(request, queue.next_op(), Pins::default(), cx),
        }
    }

    /// Keeps the data for the read of mode [`ReadMode::Repair`] with this token.
    pub fn add_replacement(&mut self, token: u64, replacement: Replacement) {
        self.repairs.insert(token, replacement);
    }

    /// Submits a listing op, which waits for all earlier ops.
    pub fn submit_list(&mut self, token: u64, op: StoreOp, queue: &CommitQueue, cx: &mut Context) {
        let list = List::new(token, op, queue.next_op());
        match queue.last() {
            Some(after) => self.waiting.push((after, Waiting::List(Box::new(list)))),
            None => self.step_list(list, queue, cx),
        }
    }

    /// Advances the list that has waited longest among those that have their pages. Returns whether
    /// there was one.
    pub fn step_lists(&mut self, queue: &CommitQueue, cx: &mut Context) -> bool {
        let Some(position) = self.lists.iter().position(List::is_ready) else { return false };
        let list = self.lists.remove(position).expect("it was just found");
        self.step_list(list, queue, cx);
        true
    }

    /// Runs one time slice of a list. Its reply waits for the batch in flight, which it may reflect.
    fn step_list(&mut self, mut list: List, queue: &CommitQueue, cx: &mut Context) {
        let Some(result) = list.step(&mut cx.state) else { return self.lists.push_back(list) };
        match queue.last_in_flight() {
            Some(after) => self.waiting.push((after, Waiting::Reply(list.token, result))),
            None => cx.out.done(list.token, result),
        }
    }

    /// Continues the lookups whose index pages have arrived.
    pub fn start_loaded(&mut self, cx: &mut Context) {
        let ready = self.loading.extract_if(.., |loading| loading.pins.is_ready());
        for Loading { pins, next_op, lookup } in ready.collect::<Vec<_>>() {
            match lookup {
                Lookup::Read(request) => self.start(request, next_op, pins, cx),
                Lookup::Resolve(resolve) => self.resolve(resolve, next_op, cx),
            }
        }
    }

    /// Starts the requests whose preceding ops have become durable or were rejected.
    pub fn start_waiting(&mut self, queue: &CommitQueue, cx: &mut Context) {
        if self.waiting.is_empty() {
            return;
        }
        let durable = queue.first();
        let ready = self.waiting.extract_if(.., |(after, _)| *after < durable);
        for (_, waiting) in ready.collect::<Vec<_>>() {
            match waiting {
                Waiting::Read(request, next_op) => {
                    self.start(request, next_op, Pins::default(), cx)
                }
                Waiting::List(list) => self.step_list(*list, queue, cx),
                Waiting::Reply(token, result) => cx.out.done(token, result),
            }
        }
    }

    fn start(&mut self, request: Request, next_op: u64, pins: Pins, cx: &mut Context) {
        let Request { pg, layer, block, blocks, .. } = request;
        let tables = &cx.state.tables;
        let first = tables.locate(pg, layer, block);
        if first.is_none() && tables.live_layer(layer).is_none() {
            return self.fail(request, StoreError::NoLayer, cx);
        }
        if first.is_some_and(|first| tables.is_lost(first.keys_of_all_layers(blocks))) {
            return self.fail(request, StoreError::BadBlock { block }, cx);
        }
        let count = blocks as usize;
        let mut read = Read {
            request,
            stamps: Vec::with_capacity(if request.is_versioned() { count } else { 0 }),
            blocks: Vec::with_capacity(count),
            parts: Vec::new(),
            pieces: Vec::new(),
            left: 0,
            bad: None,
            _pins: pins,
        };
        let mut add = |stamp, fetch| {
            read.blocks.push(fetch);
            read.stamps.extend(request.is_versioned().then_some(stamp));
        };
        let Some(first) = first else {
            (0..count).for_each(|_| add(Stamp::default(), Fetch::State(BlockState::Absent)));
            return self.fetch(read, cx);
        };
        if cx.state.look_up_run(first, blocks, add).is_err() {
            let pins = cx.state.pin_run(first, blocks);
            cx.counters.index_misses += 1;
            return self.loading.push(Loading { pins, next_op, lookup: Lookup::Read(request) });
        }
        if request.restarts > 0 {
            // After another mismatch, `has_moved` must be able to repeat the lookup.
            read._pins = cx.state.pin_run(first, blocks);
        }
        self.fetch(read, cx);
    }

    fn fail(&mut self, request: Request, error: StoreError, cx: &mut Context) {
        if request.mode == ReadMode::Pack {
            return self.end_unit(request, Vec::new(), cx);
        }
        self.repairs.remove(&request.token);
        cx.out.done(request.token, Err(error));
    }

    /// Issues one read per range of consecutive cells, and one per checksum page that is needed.
    fn fetch(&mut self, mut read: Read, cx: &mut Context) {
        assert_eq!(read.blocks.len() as u64, read.request.blocks, "each block was looked up");
        let number = self.next;
        self.next += 1;
        let mut pages = Vec::new();
        let mut next_cell = None;
        for (i, fetch) in read.blocks.iter().enumerate() {
            let Fetch::Cell { cell, crc } = *fetch else {
                next_cell = None;
                continue;
            };
            match read.parts.last_mut() {
                Some(part) if next_cell == Some(cell) => part.blocks += 1,
                _ => read.parts.push(Part { first: i, blocks: 1, data: None }),
            }
            next_cell = Some(cell + 1);
            let page = CrcTable::page_number(cell);
            if crc.is_none() && !pages.contains(&page) {
                pages.push(page);
            }
        }
        cx.reads.count(!pages.is_empty());
        if read.request.mode == ReadMode::Checksums {
            read.parts.clear();
        } else {
            read.fetch_pieces(number, &mut cx.out);
        }
        read.left = (read.parts.len() + read.pieces.len() + pages.len()) as u32;
        if read.left == 0 {
            return self.reply(read, cx);
        }
        (0..read.parts.len()).for_each(|part| read.fetch_part(number, part, cx));
        self.running.insert(number, read);
        pages.into_iter().for_each(|page| self.fetch_crc_page(page, vec![number], cx));
    }

    fn fetch_crc_page(&mut self, page: u64, readers: Vec<u64>, cx: &mut Context) {
        if let Some((_, waiting)) = self.pages.get_mut(&page) {
            return waiting.extend(readers);
        }
        let image = cx.state.crcs.page(page).expect("only stored pages are read");
        cx.counters.crc_reads += 1;
        self.pages.insert(page, (image, readers));
        cx.out.read_cells(IoUse::CrcPage(page), image.cell, 1);
    }

    /// Completes the disk read of a part; `data` is `None` if it failed.
    pub fn on_data(&mut self, number: u64, part: usize, data: Option<Bytes>, cx: &mut Context) {
        let read = self.running.get_mut(&number).expect("a read outlives its commands");
        let Part { first, blocks, .. } = read.parts[part];
        if data.is_none() && blocks > 1 {
            // Reread the part cell by cell, to find the unreadable one.
            for at in first..first + blocks {
                read.parts.push(Part { first: at, blocks: 1, data: None });
                read.left += 1;
                read.fetch_part(number, read.parts.len() - 1, cx);
            }
        } else if data.is_none() {
            read.bad.get_or_insert(read.request.block + first as u64);
            cx.counters.read_errors += self.unreadable.count(read.cell_of(first));
        }
        read.parts[part].data = data;
        read.left -= 1;
    }

    /// Completes the disk read of a checksum page, and discards a corrupt `image`. Returns the reads
    /// that must now [`Self::take_crcs`].
    pub fn on_crc_page(
        &mut self,
        page: u64,
        image: &mut Option<Bytes>,
        cx: &mut Context,
    ) -> Vec<u64> {
        let (requested, readers) = self.pages.remove(&page).expect("the page is being read");
        if cx.state.crcs.page(page) != Some(requested) {
            // A checkpoint moved the page during the read.
            self.fetch_crc_page(page, readers, cx);
            return Vec::new();
        }
        image.take_if(|image| cx.seal.sum(image) != requested.crc);
        readers
    }

    /// Fills in a read's missing checksums from a page; `image` is `None` if the page is corrupt.
    pub fn take_crcs(&mut self, number: u64, page: u64, image: Option<&[u8]>, cx: &mut Context) {
        let read = self.running.get_mut(&number).expect("a read outlives its commands");
        read.left -= 1;
        for (i, fetch) in read.blocks.iter_mut().enumerate() {
            let Fetch::Cell { cell, crc: crc @ None } = fetch else { continue };
            if CrcTable::page_number(*cell) != page {
                continue;
            }
            let Some(image) = image else {
                read.bad.get_or_insert(read.request.block + i as u64);
                continue;
            };
            cx.state.cache_checksums(*cell, image, read.request.blocks >= DIRECT_BLOCKS_MIN);
            *crc = Some(cx.state.crcs.get_with(*cell, image));
        }
    }

    /// Verifies a read if all of its commands have completed, and then answers or restarts it. For a
    /// repair, it may instead return the token and the change that the store has to commit.
    pub fn finish(
        &mut self,
        number: u64,
        queue: &CommitQueue,
        cx: &mut Context,
    ) -> Option<(u64, Change)> {
        if self.running[&number].left > 0 {
            return None;
        }
        let mut read = self.running.remove(&number).expect("checked above");
        let mismatch = verify(&mut read).into_iter().chain(read.verify_pieces(cx)).min();
        let Request { token, pg, layer, mode, restarts, .. } = read.request;
        let Some(block) = mismatch.or(read.bad) else {
            self.reply(read, cx);
            return None;
        };
        let has_moved = || read.has_moved(block, &cx.state);
        // A repair must not enter the queue after a write to the same block, which could be folded
        // into the same cell first.
        let is_written = || queue.last_touching(pg, layer, block, 1).is_some() || has_moved();
        let is_first_mismatch = restarts == 0 && mismatch.is_some();
        match mode {
            ReadMode::Pack => self.reply(read, cx),
            _ if is_first_mismatch || (restarts < RESTARTS_MAX && has_moved()) => {
                self.submit(Request { restarts: restarts + 1, ..read.request }, queue, cx);
            }
            ReadMode::Repair if is_written() => self.submit(read.request, queue, cx),
            ReadMode::Repair => {
                let replacement = self.repairs.remove(&token).expect("kept until its read ends");
                match corrupt_block(&read).repair(replacement, cx) {
                    Ok(Some(change)) => return Some((token, change)),
                    result => cx.out.done(token, result.map(|_| StoreReply::Done)),
                }
            }
            ReadMode::Description => self.reply(read, cx),
            ReadMode::Checksums => self.fail(read.request, StoreError::BadBlock { block }, cx),
            ReadMode::Content | ReadMode::Versioned => {
                cx.counters.bad_blocks += self.count_bad(&read, block);
                self.fail(read.request, StoreError::BadBlock { block }, cx);
            }
        }
        None
    }

    fn reply(&mut self, read: Read, cx: &mut Context) {
        let token = read.request.token;
        match read.request.mode {
            ReadMode::Pack => self.end_unit(read.request, read.blocks, cx),
            // The block is readable, because it was rewritten or repaired in the meantime.
            ReadMode::Repair => {
                self.repairs.remove(&token);
                cx.out.done(token, Ok(StoreReply::Done));
            }
            _ => cx.out.done(token, Ok(build_reply(read))),
        }
    }

    /// Returns 1 for a new corrupt block, unless it was stored as lost, which is not this disk's fault.
    fn count_bad(&mut self, read: &Read, block: u64) -> u64 {
        let at = (block - read.request.block) as usize;
        let is_lost = read.stored(at).is_some_and(|bytes| bytes[..] == LOST_MARKER);
        if is_lost { 0 } else { self.bad.count(read.cell_of(at)) }
    }
}

impl State {
    fn pin_run(&mut self, first: BlockAt, count: u64) -> Pins {
        let mut pins = Pins::default();
        first.keys(count).for_each(|key| self.index.load_key(key, |_| true, &mut pins));
        pins
    }

    /// Passes the stamp and the location of `count` consecutive blocks to `found`, in order. It stops
    /// at a block whose index page is not in memory.
    fn look_up_run(
        &self,
        first: BlockAt,
        count: u64,
        mut found: impl FnMut(Stamp, Fetch),
    ) -> Result<(), NotCached> {
        let Self { dirty, index, crcs, .. } = self;
        let mut chunk = None;
        let mut entry = Ok(None);
        for at in (first.block..first.block + count).map(|block| first.with(block)) {
            if at == first || at.bit() == 0 {
                chunk = dirty.chunk(at.key());
                entry = index.get(at.key());
            }
            let (stamp, fetch) = match chunk.and_then(|chunk| chunk.get(at.bit())) {
                Some(block) => locate_dirty(block),
                None => locate_indexed(found_in(&entry, at.bit())?, crcs),
            };
            found(stamp, fetch);
        }
        Ok(())
    }
}

impl Request {
    pub fn new(token: u64, (pg, layer, block, blocks): BlockRun, mode: ReadMode) -> Self {
        Self { token, pg, layer, block, blocks: blocks.into(), mode, restarts: 0 }
    }

    fn is_versioned(&self) -> bool {
        !matches!(self.mode, ReadMode::Content | ReadMode::Pack)
    }

    /// Returns the token, unless the store itself has started the read.
    fn driver_token(&self) -> Option<u64> {
        (self.mode != ReadMode::Pack).then_some(self.token)
    }
}

impl Read {
    /// Returns the cell of a block that is not in memory, or the first one of its piece.
    fn cell_of(&self, at: usize) -> u64 {
        self.blocks[at].location().expect("the block has a cell").0
    }

    fn fetch_part(&self, read: u64, part: usize, cx: &mut Context) {
        let Part { first, blocks, .. } = self.parts[part];
        cx.out.read_cells(IoUse::Data { read, part }, self.cell_of(first), blocks as u64);
    }

    /// Returns whether a new lookup of the block gives a different result.
    fn has_moved(&self, block: u64, state: &State) -> bool {
        let Request { pg, layer, .. } = self.request;
        let Some(at) = state.tables.locate(pg, layer, block) else { return true };
        let used = self.blocks[(block - self.request.block) as usize].location();
        let mut moved = true;
        // A checksum that was unavailable may have been set since by a newer write.
        let looked_up =
            state.look_up_run(at, 1, |_, now| moved = used.is_none() || now.location() != used);
        moved || looked_up.is_err()
    }

    /// Returns the raw content of the block's cell, if the disk read succeeded.
    fn stored(&self, at: usize) -> Option<&[u8]> {
        self.parts.iter().find_map(|part| {
            let from = at.checked_sub(part.first).filter(|i| *i < part.blocks)? * BLOCK_BYTES;
            part.data.as_ref().map(|data| &data[from..from + BLOCK_BYTES])
        })
    }
}

/// Looks up a block in the result of [`Index::get`](crate::index::Index::get).
fn found_in(
    entry: &Result<Option<FoundEntry<'_>>, NotCached>,
    bit: usize,
) -> Result<Option<IndexedBlock>, NotCached> {
    let entry = entry.as_ref().map_err(|_| NotCached)?;
    Ok(entry.as_ref().map(|entry| entry.encoded().find(bit)))
}

/// Returns the stamp of a dirty block and where its content is.
fn locate_dirty(block: &DirtyBlock) -> (Stamp, Fetch) {
    let fetch = match &block.content {
        Content::Inline { data, crc } => {
            Fetch::State(BlockState::Data { data: data.clone().into(), crc: *crc })
        }
        Content::Direct { cell, crc } => Fetch::Cell { cell: *cell, crc: Some(*crc) },
        Content::Zero => Fetch::State(BlockState::Zero),
        Content::Pass => Fetch::State(BlockState::Pass),
        Content::Absent => return (Stamp::default(), Fetch::State(BlockState::Absent)),
    };
    (block.stamp, fetch)
}

/// Returns the stamp of a block that is not dirty, and where its content is.
fn locate_indexed(found: Option<IndexedBlock>, crcs: &CrcTable) -> (Stamp, Fetch) {
    match found.map(|found| (found.stamp, found.place)) {
        Some((stamp, Place::Cell(cell))) => (stamp, Fetch::Cell { cell, crc: crcs.get(cell) }),
        Some((stamp, Place::Packed { piece, crc })) => (stamp, Fetch::Packed { piece, crc }),
        Some((stamp, Place::Zero)) => (stamp, Fetch::State(BlockState::Zero)),
        Some((stamp, Place::Pass)) => (stamp, Fetch::State(BlockState::Pass)),
        Some((_, Place::Absent)) | None => (Stamp::default(), Fetch::State(BlockState::Absent)),
    }
}

/// Describes the corrupt block that a repair's read found.
fn corrupt_block(read: &Read) -> CorruptBlock {
    let (cell, crc) = read.blocks[0].location().expect("a bad block has a cell");
    let stored = read.parts.iter().find_map(|part| part.data.clone());
    let Request { pg, layer, block, .. } = read.request;
    CorruptBlock { pg, layer, block, stamp: read.stamps[0], cell, crc, stored }
}

/// Verifies the fetched cells and stores the valid ones in `read.blocks`. Returns the first block
/// that fails its checksum.
fn verify(read: &mut Read) -> Option<u64> {
    let mut bad = None;
    for part in &read.parts {
        let Some(data) = &part.data else { continue };
        for i in 0..part.blocks {
            let at = part.first + i;
            let Fetch::Cell { crc, .. } = read.blocks[at] else { continue };
            let block = read.request.block + at as u64;
            let bytes = BlockBytes::within(data, i * BLOCK_BYTES..(i + 1) * BLOCK_BYTES);
            let next = &data[(i + 1) * BLOCK_BYTES..];
            let sum = block_crc_before(read.request.layer, block, &bytes, next);
            match crc.filter(|crc| sum == *crc) {
                Some(crc) => read.blocks[at] = Fetch::State(BlockState::Data { data: bytes, crc }),
                None => bad = bad.or(Some(block)),
            }
        }
    }
    bad
}

fn build_reply(read: Read) -> StoreReply {
    let states = read.blocks.into_iter().map(|fetch| match fetch {
        Fetch::State(state) => state,
        Fetch::Cell { crc, .. } => BlockState::Lost { crc: crc.unwrap_or(UNKNOWN) },
        Fetch::Packed { crc, .. } => BlockState::Lost { crc },
    });
    if read.request.is_versioned() {
        let versioned = read.stamps.into_iter().zip(states);
        StoreReply::Versioned(versioned.map(|(s, state)| (s.version, s.epoch, state)).collect())
    } else {
        let content = |state| if state == BlockState::Pass { BlockState::Absent } else { state };
        StoreReply::Blocks(states.map(content).collect())
    }
}
