//! Fetches blocks for reads, partial writes, undos and roll-forwards (rules 27, 28).
//!
//! The head reads from one in-sync member, and prefers a local one unless it was slow recently. It
//! verifies the checksum of every block, and fails over to another replica if one is corrupt.

use shoal_types::message::EntryKind;
use shoal_types::{BLOCK_BYTES, BlockState, DiskId, Refusal, Reply, Request, checksum, mutant};

use super::Head;
use super::api::{ClientError, HeadCommand, ReadMode, Segment};
use super::links::{Next, What};
use super::sub_request::{Confirmation, Owner, Piece, Stage, Work};
use crate::common::Key;
use crate::cover::cover;

impl Head {
    pub(super) fn begin_fetch(&mut self, key: Key) {
        let confirm = !self.lease_holds();
        let piece = self.pieces.get_mut(key).expect("sub-request exists");
        piece.stage = Stage::Fetching;
        piece.times.sent_us = self.now_us;
        if confirm && piece.is_read() {
            // The confirmation round may run concurrently with the fetch (rule 29).
            piece.confirm = Confirmation::Waiting;
            self.confirm.waiting.push(key);
        }
        self.enter_active(key);
        self.try_fetch(key);
    }

    fn lease_holds(&self) -> bool {
        let valid = self.now_us < self.lease_until_us;
        mutant!(LeaseIgnored => let valid = true);
        self.reads == ReadMode::Lease && valid
    }

    /// Sends the fetch to the best remaining replica. If there is none, the fetch fails or waits.
    pub(super) fn try_fetch(&mut self, key: Key) {
        let piece = self.pieces.get(key).expect("sub-request exists");
        if let Work::Undo(undo) = &piece.work
            && !self.pgs[piece.pg].in_sync().contains(&undo.holder)
        {
            return self.resume_write(key);
        }
        let copies = self.copies(piece);
        let may = |d: &&DiskId| {
            !piece.fetch.bad.contains(d) && !piece.fetch.avoid.contains(d) && self.is_connected(**d)
        };
        let local = |d: &&DiskId| self.config.local_disks.contains(d);
        let turn = (piece.block >> 5) as usize % copies.len().max(1);
        let spread = || copies[turn..].iter().chain(&copies[..turn]).filter(may);
        let chosen = spread().min_by_key(|d| (self.is_late(**d), !local(d))).copied();
        let all_bad = copies.iter().all(|d| piece.fetch.bad.contains(d));
        match chosen {
            Some(disk) => self.ask_copy(key, disk),
            None if all_bad => self.all_copies_bad(key),
            None => self.starve(key),
        }
    }

    /// Queues a fetch that has no replica to read from, until `wake_starved` retries it.
    fn starve(&mut self, key: Key) {
        let piece = self.pieces.get_mut(key).expect("sub-request exists");
        if !std::mem::replace(&mut piece.fetch.starved, true) {
            self.starved.push(key);
        }
    }

    /// Returns the replicas that may serve this fetch under the current view.
    fn copies(&self, piece: &Piece) -> Vec<DiskId> {
        let pg = &self.pgs[piece.pg];
        match &piece.work {
            Work::Undo(undo) => vec![undo.holder],
            Work::Roll(holders) => self.roll_copies(piece, holders),
            Work::Read => {
                mutant!(JoinerServesReads => return pg.targets.iter().rev().copied().collect());
                pg.in_sync().to_vec()
            }
            _ => pg.in_sync().to_vec(),
        }
    }

    fn ask_copy(&mut self, key: Key, disk: DiskId) {
        let piece = self.pieces.get(key).expect("sub-request exists");
        let request = self.fetch_request(piece, disk);
        let sent = self.send(disk, What::Fetch { piece: key }, request);
        self.pieces.get_mut(key).expect("checked above").fetch.request = Some(sent);
    }

    fn fetch_request(&self, piece: &Piece, disk: DiskId) -> Request {
        let (volume, head_epoch) = (self.config.volume, self.head_epoch);
        let pg = &self.pgs[piece.pg];
        if let Work::Roll(holders) = &piece.work {
            let best = holders.iter().filter(|(d, _)| *d == disk).map(|(_, e)| *e);
            if let Some(entry) = best.max_by_key(|e| e.version) {
                assert!(entry.kind == EntryKind::Data, "zeros need no fetch");
                return Request::ReadEntry { volume, pg: pg.id, head_epoch, entry };
            }
        }
        let (block, blocks) = piece.fetch_range();
        let (pg, pg_epoch, layer) = (pg.id, pg.epoch(), piece.layer);
        if let Work::List(after) = piece.work {
            let blocks_per_extent = self.config.blocks_per_extent;
            return Request::Extents {
                volume,
                pg,
                layer,
                blocks_per_extent,
                head_epoch,
                pg_epoch,
                after,
            };
        }
        Request::Read { volume, pg, layer, block, blocks, head_epoch, pg_epoch }
    }

    pub(super) fn on_fetch_reply(&mut self, key: Key, disk: DiskId, reply: Reply) {
        let now = self.now_us;
        let Some(piece) = self.pieces.get_mut(key) else { return };
        piece.fetch.request = None;
        let slot = piece.pg;
        match reply {
            Reply::Blocks { blocks } => self.take_blocks(key, disk, blocks),
            Reply::Entry { state } => self.take_blocks(key, disk, vec![state]),
            Reply::Extents { extents, after } => self.take_extents(key, disk, extents, after),
            Reply::Refused(Refusal::BadBlock) => self.copy_is_bad(key, disk, None),
            Reply::Refused(refusal) => {
                piece.answered(disk, now);
                let is_unknown = matches!(refusal, Refusal::NotInstalled { .. });
                match self.judge_refusal(slot, disk, &refusal) {
                    Next::Ended => {}
                    _ if is_unknown && self.collect_anew(slot) => {}
                    _ => self.refetch(key, disk),
                }
            }
            _ => self.refetch(key, disk),
        }
    }

    fn take_blocks(&mut self, key: Key, disk: DiskId, blocks: Vec<BlockState>) {
        let now = self.now_us;
        let piece = self.pieces.get_mut(key).expect("sub-request exists");
        piece.answered(disk, now);
        let (first, count) = piece.fetch_range();
        if blocks.is_empty() || blocks.len() != count as usize {
            return self.refetch(key, disk);
        }
        let layer = piece.layer;
        if let [BlockState::Lost { crc }] = blocks[..]
            && crc != 0
        {
            piece.fetch.lost = crc;
        }
        let bad = |(i, state): (usize, &BlockState)| !is_sound(layer, first + i as u64, state);
        if let Some(at) = blocks.iter().enumerate().position(bad) {
            return self.copy_is_bad(key, disk, Some(first + at as u64));
        }
        self.found(key, blocks);
    }

    /// Appends verified blocks to the result, and fetches the remaining ones, if any.
    pub(super) fn found(&mut self, key: Key, blocks: Vec<BlockState>) {
        let piece = self.pieces.get_mut(key).expect("sub-request exists");
        let fetch = &mut piece.fetch;
        fetch.found.extend(blocks);
        if fetch.found.len() < piece.blocks as usize {
            (fetch.again, fetch.awaited_refresh, fetch.lost) = (false, None, 0);
            fetch.hopeless_at_us = None;
            fetch.bad.clear();
            return self.try_fetch(key);
        }
        piece.fetch.done = true;
        self.fetched(key);
    }

    fn copy_is_bad(&mut self, key: Key, disk: DiskId, block: Option<u64>) {
        let piece = self.pieces.get_mut(key).expect("sub-request exists");
        cover!("read fails over from a corrupt replica");
        piece.fetch.bad.push(disk);
        piece.times.resends += 1;
        let block = match block {
            Some(block) => Some(block),
            None => (piece.fetch_range().1 == 1).then_some(piece.fetch_range().0),
        };
        let (pg, layer) = (self.pgs[piece.pg].id, piece.layer);
        if let Some(block) = block {
            self.out.push(HeadCommand::BadBlock { disk, pg, layer, block });
        }
        self.try_fetch(key);
    }

    /// Handles a fetch for which every replica returned a corrupt block.
    ///
    /// A range is retried block by block. A single block is tried on every replica a second time.
    /// After that, a client receives an error. An undo or a takeover waits instead, because it
    /// would otherwise decide on data that cannot be read; a takeover may skip a version that was
    /// never complete.
    ///
    /// The second pass proves that all replicas were corrupt at the same time, and that none had
    /// been the resync source of a member unknown to this view. A joiner in this view may already
    /// be in sync without any replica knowing it, so in that case the head first refreshes the view
    /// (rule 27).
    fn all_copies_bad(&mut self, key: Key) {
        let piece = self.pieces.get_mut(key).expect("sub-request exists");
        let (block, count) = piece.fetch_range();
        if count > 1 {
            cover!("read retried block by block");
            piece.fetch.narrow = true;
            piece.fetch.bad.clear();
            return self.try_fetch(key);
        }
        if !std::mem::replace(&mut piece.fetch.again, true) {
            cover!("block corrupt on all replicas");
            piece.fetch.bad.clear();
            return self.try_fetch(key);
        }
        if matches!(piece.work, Work::Read | Work::Merge(_)) {
            let has_joiner = self.pgs[piece.pg].view.as_ref().is_some_and(|v| v.joining.is_some());
            mutant!(CorruptionUnderStaleView => let has_joiner = false);
            if has_joiner && !self.knows_newest(key) {
                cover!("block corrupt on all replicas during a join");
                return self.starve(key);
            }
            let offset = block * BLOCK_BYTES as u64;
            return self.finish_piece(key, Err(ClientError::BadBlock { offset }));
        }
        if self.pass_over_newest(key) || self.give_up_content(key) || self.give_up_old_content(key)
        {
            return;
        }
        let piece = self.pieces.get_mut(key).expect("checked above");
        piece.fetch.bad.clear();
        self.starve(key);
    }

    /// Retries a fetch on another replica after a transient failure of `disk`.
    pub(super) fn refetch(&mut self, key: Key, disk: DiskId) {
        let Some(piece) = self.pieces.get_mut(key) else { return };
        piece.fetch.request = None;
        piece.fetch.avoid.push(disk);
        piece.times.resends += 1;
        self.try_fetch(key);
    }

    fn fetched(&mut self, key: Key) {
        let piece = self.pieces.get_mut(key).expect("sub-request exists");
        match &piece.work {
            Work::Read => self.try_finish_read(key),
            Work::Merge(_) => self.merge(key),
            Work::Roll(_) => {
                let state = std::mem::take(&mut piece.fetch.found).remove(0);
                self.roll_value(key, state);
            }
            Work::Undo(_) => {
                let states = std::mem::take(&mut piece.fetch.found);
                self.undo_value(key, states);
            }
            Work::List(_) | Work::Raw(_) | Work::Write(_) => {
                unreachable!("this kind of work fetches no blocks")
            }
        }
    }

    /// Completes a read if its data has arrived and the head is provably current. The lease is
    /// checked now, as the result leaves the head (rules 28, 29).
    pub(super) fn try_finish_read(&mut self, key: Key) {
        let lease = self.lease_holds();
        let piece = self.pieces.get_mut(key).expect("the read exists until it completes");
        if !piece.fetch.done {
            return;
        }
        if !lease && piece.confirm != Confirmation::Done {
            piece.stage = Stage::Confirming;
            if piece.confirm == Confirmation::None {
                piece.confirm = Confirmation::Waiting;
                self.confirm.waiting.push(key);
            }
            return;
        }
        let found = std::mem::take(&mut piece.fetch.found);
        let (block, owner) = (piece.block, piece.owner);
        let Owner::Op { op, .. } = owner else { unreachable!("only clients read") };
        let op = self.ops.get(op).expect("the request outlives its sub-requests");
        let segments = segments(found, block, op.offset, op.offset + op.len);
        self.finish_piece(key, Ok(segments));
    }

    /// Retries all fetches that had no replica to read from.
    pub(super) fn wake_starved(&mut self) {
        for key in std::mem::take(&mut self.starved) {
            let Some(piece) = self.pieces.get_mut(key) else { continue };
            piece.fetch.starved = false;
            piece.fetch.avoid.clear();
            if piece.stage == Stage::Fetching && piece.fetch.request.is_none() {
                self.try_fetch(key);
            }
        }
    }
}

impl Piece {
    /// Returns the first block and the block count of the next fetch.
    fn fetch_range(&self) -> (u64, u32) {
        match self.fetch.narrow {
            true => (self.block + self.fetch.found.len() as u64, 1),
            false => (self.block, self.blocks),
        }
    }
}

/// Verifies a block's checksum. This detects lost, torn and misdirected writes, and bit flips.
fn is_sound(layer: shoal_types::LayerId, block: u64, state: &BlockState) -> bool {
    match state {
        BlockState::Data { data, crc } => {
            mutant!(ChecksumIgnored => return true);
            data.len() == BLOCK_BYTES && checksum::block_crc(layer, block, data) == *crc
        }
        BlockState::Absent | BlockState::Zero => true,
        BlockState::Lost { .. } => false,
    }
}

/// Converts blocks, starting at `block`, to the segments that cover the volume's bytes
/// `start..end`. No data is copied.
fn segments(found: Vec<BlockState>, block: u64, start: u64, end: u64) -> Vec<Segment> {
    let mut segments: Vec<Segment> = Vec::with_capacity(found.len());
    for (i, state) in found.into_iter().enumerate() {
        let base = (block + i as u64) * BLOCK_BYTES as u64;
        let from = start.saturating_sub(base) as usize;
        let to = (end - base).min(BLOCK_BYTES as u64) as usize;
        match (state, segments.last_mut()) {
            (BlockState::Data { data, .. }, _) => {
                segments.push(Segment::Data(data.slice(from..to)));
            }
            (_, Some(Segment::Zeros(len))) => *len += to - from,
            (_, _) => segments.push(Segment::Zeros(to - from)),
        }
    }
    segments
}
