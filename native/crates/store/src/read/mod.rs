//! The read path: looks up the blocks, fetches cells and checksum pages in parallel, verifies and
//! replies.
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
pub(crate) mod resolve;

pub use plan::{CellRead, ReadPlan};

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use shoal_types::checksum::block_crc;
use shoal_types::message::BlockState;
use shoal_types::{BLOCK_BYTES, LayerId, PgId, StoreError, StoreOp, StoreReply};

use crate::index::{Image, IndexedBlock, NotCached, PackedPiece, Pins, Place, Stamp};
use crate::integrity::repair::{CorruptBlock, Replacement};
use crate::io::IoKind;
use crate::ondisk::layout::CELL_BYTES;
use crate::read::failed_cells::FailedCells;
use crate::read::list::List;
use crate::read::resolve::Resolve;
use crate::state::crc_table::{CrcTable, UNKNOWN};
use crate::state::dirty::{Content, DirtyBlock};
use crate::state::{BlockAt, State};
use crate::store::{IoUse, Store};
use crate::write::change::{Change, DIRECT_BLOCKS_MIN, LOST_MARKER, check_range};
use crate::write::commit::PendingOp;

/// Maximum number of restarts of one read.
const RESTARTS_MAX: u32 = 8;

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
    /// Like `Versioned` for one block, but a corrupt block is returned as lost.
    Description,
    /// Like `Versioned`, but no cell is read, and such blocks are returned as lost.
    Checksums,
    /// Verifies one block and, if it is corrupt, replaces it with this token's entry in
    /// `Reads::repairs`.
    Repair,
    /// Like `Content`, for the pack job. It never restarts, because no fold runs meanwhile.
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
    /// Being read with this piece.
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
    /// Its index pages, if it has waited for them or restarted.
    _pins: Pins,
}

enum Waiting {
    /// With the number of the first op that follows it.
    Read(Request, u64),
    List(Box<List>),
    Reply(u64, Result<StoreReply, StoreError>),
}

/// A request that looks up a run of blocks.
pub(crate) enum Lookup {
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
pub(crate) struct Reads {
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
    pub(crate) repairs: BTreeMap<u64, Replacement>,
    /// Cells for which the disk returned an error.
    unreadable: FailedCells,
    /// Cells whose block was reported as corrupt.
    bad: FailedCells,
}

impl Reads {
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

    fn wait_for_pages(&mut self, pins: Pins, next_op: u64, lookup: Lookup) {
        self.loading.push(Loading { pins, next_op, lookup });
    }

    /// Returns whether an op has to wait for a lookup or a list that was submitted before it.
    pub fn must_precede(&self, op: &PendingOp) -> bool {
        let drops = |list: &List| matches!(op.change, Change::DropPg { pg } if pg == list.pg);
        self.loading.iter().any(|one| one.next_op <= op.number && one.lookup.depends_on(&op.change))
            || self.lists.iter().any(|list| list.next_op <= op.number && drops(list))
    }
}

impl Store {
    pub(crate) fn submit_read(
        &mut self,
        token: u64,
        (pg, layer, block, blocks): (PgId, LayerId, u64, u32),
        mode: ReadMode,
    ) {
        let blocks = u64::from(blocks);
        if let Err(error) = check_range(block, blocks) {
            return self.done(token, Err(error));
        }
        self.packer.has_clients = true;
        let request = Request { token, pg, layer, block, blocks, mode, restarts: 0 };
        self.start_or_wait(request);
    }

    /// Submits a listing op, which waits for all earlier ops.
    pub(crate) fn submit_list(&mut self, token: u64, op: StoreOp) {
        let list = List::new(token, op, self.commits.next_op());
        match self.commits.last() {
            Some(after) => self.reads.waiting.push((after, Waiting::List(Box::new(list)))),
            None => self.step_list(list),
        }
    }

    /// Completes a list once the batch in flight, which it may reflect, is durable.
    fn reply_when_durable(&mut self, token: u64, result: Result<StoreReply, StoreError>) {
        match self.commits.last_in_flight() {
            Some(after) => self.reads.waiting.push((after, Waiting::Reply(token, result))),
            None => self.done(token, result),
        }
    }

    /// Continues the lookups whose index pages have arrived.
    fn start_loaded_reads(&mut self) {
        let ready = self.reads.loading.extract_if(.., |loading| loading.pins.is_ready());
        for Loading { pins, next_op, lookup } in ready.collect::<Vec<_>>() {
            match lookup {
                Lookup::Read(request) => self.start_read(request, next_op, pins),
                Lookup::Resolve(resolve) => self.start_resolve(resolve, next_op),
            }
        }
    }

    /// Starts the requests whose preceding ops have become durable or were rejected.
    pub(crate) fn start_waiting_reads(&mut self) {
        let durable = self.commits.first();
        let ready = self.reads.waiting.extract_if(.., |(after, _)| *after < durable);
        for (_, waiting) in ready.collect::<Vec<_>>() {
            match waiting {
                Waiting::Read(request, next_op) => {
                    self.start_read(request, next_op, Pins::default())
                }
                Waiting::List(list) => self.step_list(*list),
                Waiting::Reply(token, result) => self.done(token, result),
            }
        }
    }

    pub(crate) fn on_data(&mut self, number: u64, part: usize, data: Option<Bytes>) {
        let read = self.reads.running.get_mut(&number).expect("a read outlives its commands");
        let Part { first, blocks, .. } = read.parts[part];
        if data.is_none() && blocks > 1 {
            self.read_one_by_one(number, first, blocks);
        }
        let read = self.reads.running.get_mut(&number).expect("still running");
        if data.is_none() && blocks == 1 {
            read.bad.get_or_insert(read.request.block + first as u64);
            let Fetch::Cell { cell, .. } = read.blocks[first] else {
                unreachable!("a part covers only cells")
            };
            self.counters.read_errors += self.reads.unreadable.count(cell);
        }
        read.parts[part].data = data;
        read.left -= 1;
        self.finish_read_if_done(number);
    }

    pub(crate) fn on_crc_page(&mut self, page: u64, image: Option<Bytes>) {
        let (requested, readers) = self.reads.pages.remove(&page).expect("the page is being read");
        if self.state.crcs.page(page) != Some(requested) {
            // A checkpoint moved the page during the read.
            return self.fetch_crc_page(page, readers);
        }
        let image = image.filter(|i| self.seal.sum(i) == requested.crc);
        for number in readers {
            self.take_crcs(number, page, image.as_deref());
            self.finish_read_if_done(number);
        }
    }

    /// Rereads a failed multi-cell read cell by cell, to find the unreadable one.
    fn read_one_by_one(&mut self, number: u64, first: usize, blocks: usize) {
        for at in first..first + blocks {
            let read = self.reads.running.get_mut(&number).expect("still running");
            let Fetch::Cell { cell, .. } = read.blocks[at] else {
                unreachable!("a part covers only cells")
            };
            let part = read.parts.len();
            read.parts.push(Part { first: at, blocks: 1, data: None });
            read.left += 1;
            let kind = IoKind::Read { offset: cell * CELL_BYTES, len: CELL_BYTES };
            self.issue_for_read(number, part, kind);
        }
    }

    fn issue_for_read(&mut self, read: u64, part: usize, kind: IoKind) {
        self.issue(IoUse::Data { read, part }, kind);
    }

    fn start_or_wait(&mut self, request: Request) {
        let Request { pg, layer, block, blocks, .. } = request;
        let next_op = self.commits.next_op();
        match self.commits.last_touching(pg, layer, block, blocks) {
            Some(after) => self.reads.waiting.push((after, Waiting::Read(request, next_op))),
            None => self.start_read(request, next_op, Pins::default()),
        }
    }

    fn start_read(&mut self, request: Request, next_op: u64, pins: Pins) {
        let Request { pg, layer, block, blocks, .. } = request;
        let tables = &self.state.tables;
        let first = tables.locate(pg, layer, block);
        if first.is_none() && tables.live_layer(layer).is_none() {
            return self.fail_read(request, StoreError::NoLayer);
        }
        if first.is_some_and(|first| tables.is_lost(first.keys_of_all_layers(blocks))) {
            return self.fail_read(request, StoreError::BadBlock { block });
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
            return self.fetch(read);
        };
        if self.look_up_run(first, blocks, add).is_err() {
            let pins = self.pin_run(first, blocks);
            return self.reads.wait_for_pages(pins, next_op, Lookup::Read(request));
        }
        if request.restarts > 0 {
            // After another mismatch, `has_moved` must be able to repeat the lookup.
            read._pins = self.pin_run(first, blocks);
        }
        self.fetch(read);
    }

    fn fail_read(&mut self, request: Request, error: StoreError) {
        if request.mode == ReadMode::Pack {
            return self.on_pack_read(request.token as usize, Vec::new());
        }
        self.reads.repairs.remove(&request.token);
        self.done(request.token, Err(error));
    }

    fn pin_run(&mut self, first: BlockAt, count: u64) -> Pins {
        let mut pins = Pins::default();
        first.keys(count).for_each(|key| self.state.index.load_key(key, |_| true, &mut pins));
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
        let State { dirty, index, crcs, .. } = &self.state;
        let mut chunk = None;
        let mut entry = Ok(None);
        for at in (first.block..first.block + count).map(|block| first.with(block)) {
            if at == first || at.bit() == 0 {
                chunk = dirty.chunk(at.key());
                entry = index.get(at.key());
            }
            let (stamp, fetch) = match chunk.and_then(|chunk| chunk.get(at.bit())) {
                Some(block) => locate_dirty(block),
                None => locate_indexed(entry?.map(|entry| entry.find(at.bit())), crcs),
            };
            found(stamp, fetch);
        }
        Ok(())
    }

    /// Issues one read per range of consecutive cells, and one per checksum page that is needed.
    fn fetch(&mut self, mut read: Read) {
        let number = self.reads.next;
        self.reads.next += 1;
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
        if read.request.mode == ReadMode::Checksums {
            read.parts.clear();
        } else {
            self.fetch_pieces(number, &mut read);
        }
        read.left = (read.parts.len() + read.pieces.len() + pages.len()) as u32;
        for (part, Part { first, blocks, .. }) in read.parts.iter().enumerate() {
            let Fetch::Cell { cell, .. } = read.blocks[*first] else {
                unreachable!("a part covers only cells")
            };
            let len = *blocks as u64 * CELL_BYTES;
            self.issue_for_read(number, part, IoKind::Read { offset: cell * CELL_BYTES, len });
        }
        self.reads.running.insert(number, read);
        pages.into_iter().for_each(|page| self.fetch_crc_page(page, vec![number]));
        self.finish_read_if_done(number);
    }

    fn fetch_crc_page(&mut self, page: u64, readers: Vec<u64>) {
        if let Some((_, waiting)) = self.reads.pages.get_mut(&page) {
            return waiting.extend(readers);
        }
        let image = self.state.crcs.page(page).expect("only stored pages are read");
        self.counters.crc_reads += 1;
        self.reads.pages.insert(page, (image, readers));
        let kind = IoKind::Read { offset: image.cell * CELL_BYTES, len: CELL_BYTES };
        self.issue(IoUse::CrcPage(page), kind);
    }

    /// Fills in a read's missing checksums from a page; `image` is `None` if the page is corrupt.
    fn take_crcs(&mut self, number: u64, page: u64, image: Option<&[u8]>) {
        let read = self.reads.running.get_mut(&number).expect("a read outlives its commands");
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
            self.state.crcs.fill(*cell, image, read.request.blocks >= DIRECT_BLOCKS_MIN);
            *crc = Some(self.state.crcs.get_with(*cell, image));
        }
    }

    fn finish_read_if_done(&mut self, number: u64) {
        if self.reads.running.get(&number).is_none_or(|r| r.left > 0) {
            return;
        }
        let mut read = self.reads.running.remove(&number).expect("checked above");
        let mismatch = verify(&mut read).into_iter().chain(self.verify_pieces(&mut read)).min();
        if read.request.mode == ReadMode::Pack {
            return self.finish_pack_read(read);
        }
        let Some(block) = mismatch.or(read.bad) else {
            if read.request.mode == ReadMode::Repair {
                return self.skip_repair(read.request.token);
            }
            let reply = build_reply(read);
            return self.done(reply.0, Ok(reply.1));
        };
        let restarts = read.request.restarts;
        let is_first = restarts == 0 && mismatch.is_some();
        if is_first || (restarts < RESTARTS_MAX && self.has_moved(&read, block)) {
            read.request.restarts += 1;
            return self.start_or_wait(read.request);
        }
        // A repair must not enter the queue after a write to the same block, which could be folded
        // into the same cell first.
        if read.request.mode == ReadMode::Repair && self.is_written(&read, block) {
            return self.start_or_wait(read.request);
        }
        match read.request.mode {
            ReadMode::Repair => self.repair_corrupt_block(read.request.token, corrupt_block(&read)),
            ReadMode::Checksums => {
                self.done(read.request.token, Err(StoreError::BadBlock { block }))
            }
            ReadMode::Description => {
                let reply = build_reply(read);
                self.done(reply.0, Ok(reply.1));
            }
            ReadMode::Pack => unreachable!("it has finished above"),
            ReadMode::Content | ReadMode::Versioned => {
                self.count_bad(&read, block);
                self.done(read.request.token, Err(StoreError::BadBlock { block }));
            }
        }
    }

    /// Returns whether a pending op touches the block, or the block has changed since the lookup.
    fn is_written(&self, read: &Read, block: u64) -> bool {
        let Request { pg, layer, .. } = read.request;
        self.commits.last_touching(pg, layer, block, 1).is_some() || self.has_moved(read, block)
    }

    /// Counts a corrupt block, unless it was stored as lost, which is not this disk's fault.
    fn count_bad(&mut self, read: &Read, block: u64) {
        let at = (block - read.request.block) as usize;
        let (cell, _) = read.blocks[at].location().expect("a bad block has a cell");
        if read.stored(at).is_none_or(|bytes| bytes[..] != LOST_MARKER) {
            self.counters.bad_blocks += self.reads.bad.count(cell);
        }
    }

    /// Returns whether a new lookup of the block gives a different result.
    fn has_moved(&self, read: &Read, block: u64) -> bool {
        let Request { pg, layer, .. } = read.request;
        let Some(at) = self.state.tables.locate(pg, layer, block) else { return true };
        let used = read.blocks[(block - read.request.block) as usize].location();
        let mut moved = true;
        // A checksum that was unavailable may have been set since by a newer write.
        let looked_up =
            self.look_up_run(at, 1, |_, now| moved = used.is_none() || now.location() != used);
        moved || looked_up.is_err()
    }
}

impl Request {
    fn is_versioned(&self) -> bool {
        !matches!(self.mode, ReadMode::Content | ReadMode::Pack)
    }

    /// Returns the token, unless the store itself has started the read.
    fn driver_token(&self) -> Option<u64> {
        (self.mode != ReadMode::Pack).then_some(self.token)
    }
}

impl Read {
    /// Returns the raw content of the block's cell, if the disk read succeeded.
    fn stored(&self, at: usize) -> Option<&[u8]> {
        self.parts.iter().find_map(|part| {
            let from = at.checked_sub(part.first).filter(|i| *i < part.blocks)? * BLOCK_BYTES;
            part.data.as_ref().map(|data| &data[from..from + BLOCK_BYTES])
        })
    }
}

/// Returns the stamp of a dirty block and where its content is.
fn locate_dirty(block: &DirtyBlock) -> (Stamp, Fetch) {
    let fetch = match &block.content {
        Content::Inline { data, crc } => {
            Fetch::State(BlockState::Data { data: data.clone(), crc: *crc })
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
            let bytes = data.slice(i * BLOCK_BYTES..(i + 1) * BLOCK_BYTES);
            match crc.filter(|crc| block_crc(read.request.layer, block, &bytes) == *crc) {
                Some(crc) => read.blocks[at] = Fetch::State(BlockState::Data { data: bytes, crc }),
                None => bad = bad.or(Some(block)),
            }
        }
    }
    bad
}

fn build_reply(read: Read) -> (u64, StoreReply) {
    let states = read.blocks.into_iter().map(|fetch| match fetch {
        Fetch::State(state) => state,
        Fetch::Cell { crc, .. } => BlockState::Lost { crc: crc.unwrap_or(UNKNOWN) },
        Fetch::Packed { crc, .. } => BlockState::Lost { crc },
    });
    let reply = if read.request.is_versioned() {
        let versioned = read.stamps.into_iter().zip(states);
        StoreReply::Versioned(versioned.map(|(s, state)| (s.version, s.epoch, state)).collect())
    } else {
        let content = |state| if state == BlockState::Pass { BlockState::Absent } else { state };
        StoreReply::Blocks(states.map(content).collect())
    };
    (read.request.token, reply)
}
