//! An in-memory store that implements `StoreOp` without a disk. Operations become durable in order
//! when `commit` is called, and a crash keeps a prefix of those that were not durable yet. The
//! simulated cluster and the interleaving search both use it.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use shoal_engine::member::Recovered;
use shoal_types::rng::SeededRng;
use shoal_types::{
    BlockState, Body, DiskId, LayerId, PgId, RepairSource, StoreError, StoreOp, StoreReply,
    Version, VolumeId, mutant,
};

use super::image::{BlockKey, Image};
use super::{DiskFault, OpenError};

#[derive(Clone, Debug)]
struct Pending {
    token: u64,
    op: StoreOp,
    reply: Result<StoreReply, StoreError>,
    changes: bool,
    /// The capacity under which the operation was admitted.
    capacity: usize,
}

/// Advance of the log position at each start. It exceeds the operations that can be in flight,
/// because an older image may hold operations that a crash dropped.
const START_POSITION_JUMP: u64 = 10_000;

/// Distance between the log of a reformatted store and that of its predecessor, as in production.
const FORMAT_POSITION_JUMP: u64 = 1 << 46;

#[derive(Clone, Debug)]
pub struct ModelStore {
    pub saved_state: super::SavedCopy,
    /// The disk that the superblock names; `None` if the disk is blank.
    disk: Option<DiskId>,
    durable: Image,
    /// The image with all submitted operations applied.
    newest: Image,
    pending: VecDeque<Pending>,
    /// Capacity in data blocks.
    capacity: usize,
    /// Blocks whose data does not match their checksum.
    corrupt: BTreeSet<BlockKey>,
    armed: Vec<DiskFault>,
    fenced: bool,
    /// What the store had in memory when it failed. Only a mutant keeps it.
    unrecovered: Option<Box<Image>>,
}

impl ModelStore {
    pub fn new(disk: DiskId, capacity: usize) -> Self {
        let durable = Image::default();
        let newest = Image::default();
        let pending = VecDeque::new();
        let corrupt = BTreeSet::new();
        let armed = Vec::new();
        Self {
            disk: Some(disk),
            durable,
            newest,
            pending,
            capacity,
            corrupt,
            armed,
            fenced: false,
            unrecovered: None,
            saved_state: None,
        }
    }

    pub fn open(&mut self, id: DiskId) -> Result<Recovered, OpenError> {
        let found = self.disk.ok_or(OpenError::Damaged("no store".to_owned()))?;
        if found != id {
            return Err(OpenError::OtherDisk { found });
        }
        self.fenced = false;
        self.newest = self.unrecovered.take().map_or_else(|| self.durable.clone(), |image| *image);
        Ok(self.recovered())
    }

    pub fn begin(&mut self) {
        self.durable.position += START_POSITION_JUMP;
        self.newest.position += START_POSITION_JUMP;
    }

    pub fn position(&self) -> u64 {
        self.durable.position
    }

    pub fn submit(&mut self, token: u64, op: StoreOp) {
        let capacity = self.capacity;
        if self.fenced {
            let reply = Err(StoreError::Fenced);
            return self.pending.push_back(Pending { token, op, reply, changes: false, capacity });
        }
        let was_lost = matches!(&op, StoreOp::Repair { pg, layer, block, .. }
            if self.newest.is_lost(&(*pg, *layer, *block)));
        let reply = match self.checksum_error(&op) {
            Some(error) => Err(error),
            None => self.newest.apply(&op, self.capacity),
        };
        let reply = if self.corrupt.is_empty() { reply } else { self.apply_corruption(&op, reply) };
        let done = reply.as_ref().is_ok_and(|r| *r == StoreReply::Done);
        let changes = done && (was_lost || !matches!(op, StoreOp::Repair { .. }));
        if let StoreOp::SplitPg(split) = &op {
            let moved = |key: &BlockKey| (split.upper(), key.1, key.2);
            let is_moved =
                |key: &BlockKey| key.0 == split.pg && self.newest.holds_data(&moved(key));
            self.corrupt = self
                .corrupt
                .iter()
                .map(|key| if is_moved(key) { moved(key) } else { *key })
                .collect();
        }
        if done && !self.corrupt.is_empty() {
            let newest = &self.newest;
            self.corrupt.retain(|key| !is_replaced_by(key, &op) && newest.holds_data(key));
        }
        self.pending.push_back(Pending { token, op, reply, changes, capacity });
    }

    /// Applies corruption to a reply: `Describe` reports a corrupt block as lost, and a read that
    /// skipped the checksum returns wrong bytes.
    fn apply_corruption(
        &self,
        op: &StoreOp,
        reply: Result<StoreReply, StoreError>,
    ) -> Result<StoreReply, StoreError> {
        if let (StoreOp::Describe { pg, layer, block }, Ok(StoreReply::Versioned(blocks))) =
            (op, &reply)
            && let [(version, stamp, BlockState::Data { crc, .. })] = blocks[..]
            && self.corrupt.contains(&(*pg, *layer, *block))
        {
            return Ok(StoreReply::Versioned(vec![(version, stamp, BlockState::Lost { crc })]));
        }
        let (StoreOp::Read { pg, layer, block, .. }, Ok(StoreReply::Blocks(mut blocks))) =
            (op, reply.clone())
        else {
            return reply;
        };
        for (i, state) in blocks.iter_mut().enumerate() {
            let corrupt = self.corrupt.contains(&(*pg, *layer, block + i as u64));
            if let BlockState::Data { data, .. } = state
                && corrupt
            {
                let mut bytes = data.to_vec();
                bytes[77] ^= 0x20;
                *data = Bytes::from(bytes).into();
            }
        }
        Ok(StoreReply::Blocks(blocks))
    }

    /// Returns the error for a read of an unreadable block, or for a repair with the wrong
    /// checksum.
    fn checksum_error(&mut self, op: &StoreOp) -> Option<StoreError> {
        match op {
            StoreOp::Read { pg, layer, block, blocks }
            | StoreOp::ReadVersioned { pg, layer, block, blocks } => {
                let keys = || (*block..block + u64::from(*blocks)).map(|b| (*pg, *layer, b));
                let lost = keys().find(|key| self.newest.is_lost(key));
                let corrupt = lost.or_else(|| keys().find(|key| self.corrupt.contains(key)));
                mutant!(ChecksumIgnored => return None);
                let mut failed = None;
                if let Some(key) = keys().find(|key| self.newest.holds_data(key))
                    && let Some(at) = self.armed.iter().position(|f| *f == DiskFault::ReadError)
                {
                    self.armed.remove(at);
                    failed = Some(key);
                }
                let block = corrupt.or(failed)?.2;
                Some(StoreError::BadBlock { block })
            }
            StoreOp::Repair { pg, layer, block, crc, source, .. } => {
                let key = (*pg, *layer, *block);
                let recorded = self.newest.blocks.get(&key).map(|e| (&e.state, e.version));
                let fits = match recorded {
                    Some((BlockState::Lost { crc: 0 }, version)) => {
                        matches!(source, RepairSource::Decoded(watermark) if version <= *watermark)
                    }
                    Some((
                        BlockState::Data { crc: recorded, .. } | BlockState::Lost { crc: recorded },
                        _,
                    )) => recorded == crc,
                    _ => true,
                };
                let refused = (self.corrupt.contains(&key) || self.newest.is_lost(&key)) && !fits;
                refused.then_some(StoreError::BadBlock { block: *block })
            }
            _ => None,
        }
    }

    pub fn find_leak(&self) -> Option<String> {
        let wrong = !self.durable.is_count_consistent() || !self.newest.is_count_consistent();
        wrong.then(|| "the count of data blocks is wrong".to_owned())
    }

    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Makes the oldest `count` operations durable and returns their results.
    pub fn commit(
        &mut self,
        count: usize,
        rng: &mut SeededRng,
    ) -> Vec<(u64, Result<StoreReply, StoreError>)> {
        let failing = self.armed.iter().position(|f| *f == DiskFault::WriteError);
        if let Some(at) = failing
            && self.pending.iter().any(|p| p.changes)
        {
            self.armed.remove(at);
            mutant!(WriteErrorIgnored => return self.acknowledge_without_persisting());
            return self.fence(rng);
        }
        let mut done = Vec::new();
        for _ in 0..count {
            let Some(pending) = self.pending.pop_front() else { break };
            self.persist(&pending);
            self.apply_write_fault(&pending.op, rng);
            done.push((pending.token, pending.reply));
        }
        done
    }

    /// Implements the mutant `WriteErrorIgnored`.
    fn acknowledge_without_persisting(&mut self) -> Vec<(u64, Result<StoreReply, StoreError>)> {
        self.pending.drain(..).map(|p| (p.token, p.reply)).collect()
    }

    /// Handles a write error: all pending operations fail, but a random prefix of them is durable.
    fn fence(&mut self, rng: &mut SeededRng) -> Vec<(u64, Result<StoreReply, StoreError>)> {
        self.fenced = true;
        mutant!(ReopenedWithoutRecovery => self.unrecovered = Some(Box::new(self.newest.clone())));
        let stable = rng.below(self.pending.len() as u64 + 1) as usize;
        let pending = std::mem::take(&mut self.pending);
        pending.iter().take(stable).for_each(|p| self.persist(p));
        self.newest = self.durable.clone();
        pending.iter().map(|p| (p.token, Err(StoreError::Fenced))).collect()
    }

    /// Applies an armed lost, torn or misdirected write to the first block of `op`.
    fn apply_write_fault(&mut self, op: &StoreOp, rng: &mut SeededRng) {
        let (pg, layer, block, body) = match op {
            StoreOp::Write { pg, layer, block, body, .. } => (pg, layer, block, body),
            StoreOp::Assign(op) if !op.writes.is_empty() => {
                (&op.pg, &op.layer, &op.writes[0].0, &op.writes[0].1)
            }
            _ => return,
        };
        let Body::Data { .. } = body else { return };
        let is_silent_fault =
            |f: &DiskFault| !matches!(f, DiskFault::WriteError | DiskFault::ReadError);
        let Some(at) = self.armed.iter().position(is_silent_fault) else { return };
        if self.armed.remove(at) == DiskFault::MisdirectedWrite {
            self.rot(rng);
        }
        self.mark_corrupt((*pg, *layer, *block));
    }

    fn rot(&mut self, rng: &mut SeededRng) {
        let keys: Vec<BlockKey> = self.durable.blocks.keys().copied().collect();
        if let Some(key) = rng.pick(&keys) {
            self.mark_corrupt(*key);
        }
    }

    /// Corrupts one block. Returns `false` if it has no data, has a pending write or is already
    /// corrupt.
    pub fn corrupt_block(&mut self, key: BlockKey) -> bool {
        let is_settled = self.newest.blocks.get(&key) == self.durable.blocks.get(&key);
        is_settled && self.durable.holds_data(&key) && self.corrupt.insert(key)
    }

    fn mark_corrupt(&mut self, key: BlockKey) {
        if self.durable.holds_data(&key) && self.newest.holds_data(&key) {
            self.corrupt.insert(key);
        }
    }

    pub fn arm(&mut self, fault: DiskFault, rng: &mut SeededRng) {
        match fault {
            DiskFault::Rot => self.rot(rng),
            other => self.armed.push(other),
        }
    }

    pub fn is_damaged(&self) -> bool {
        !self.corrupt.is_empty() || self.armed.iter().any(|f| *f != DiskFault::WriteError)
    }

    pub fn has_lost_blocks(&self) -> bool {
        self.newest.has_lost_blocks() || self.durable.has_lost_blocks()
    }

    pub fn is_block_lost(&self, key: &BlockKey) -> bool {
        self.newest.is_lost(key) || self.durable.is_lost(key)
    }

    /// Disarms all faults except write errors.
    pub fn disarm(&mut self) {
        self.armed.retain(|f| *f == DiskFault::WriteError);
    }

    /// Returns the blocks that are corrupt or stored as lost.
    pub fn bad_blocks(&self) -> BTreeSet<BlockKey> {
        let stored = self.newest.blocks.keys().chain(self.durable.blocks.keys());
        stored.filter(|key| self.is_block_lost(key)).chain(&self.corrupt).copied().collect()
    }

    /// Sets the capacity in data blocks. Blocks beyond it stay.
    pub fn set_capacity(&mut self, capacity: usize) {
        self.capacity = capacity;
    }

    fn persist(&mut self, pending: &Pending) {
        if pending.changes {
            let replayed = self.durable.apply(&pending.op, pending.capacity);
            assert_eq!(replayed, pending.reply, "replaying an operation gives the same result");
            self.durable.position += 1;
        }
    }

    pub fn crash(&mut self, rng: &mut SeededRng) {
        let kept = rng.below(self.pending.len() as u64 + 1) as usize;
        self.crash_after(kept);
    }

    /// Simulates a crash in which only the oldest `kept` pending operations became durable.
    pub fn crash_after(&mut self, kept: usize) {
        let pending = std::mem::take(&mut self.pending);
        pending.iter().take(kept).for_each(|p| self.persist(p));
        self.newest = self.durable.clone();
        self.armed.clear();
        let durable = &self.durable;
        self.corrupt.retain(|key| durable.holds_data(key));
    }

    pub fn wipe(&mut self) {
        *self = Self { disk: None, ..Self::new(DiskId(0), self.capacity) };
    }

    pub fn format(&mut self, id: DiskId, beyond: u64) {
        *self = Self::new(id, self.capacity);
        self.durable.position = beyond + FORMAT_POSITION_JUMP;
    }

    pub fn read_block(
        &self,
        pg: PgId,
        layer: LayerId,
        block: u64,
    ) -> Result<BlockState, StoreError> {
        let key = (pg, layer, block);
        if self.corrupt.contains(&key) {
            return Err(StoreError::BadBlock { block });
        }
        if self.durable.is_lost(&key) {
            return Err(StoreError::BadBlock { block });
        }
        let entry = self.durable.blocks.get(&key);
        Ok(entry.map_or(BlockState::Absent, |e| e.state.clone()))
    }

    pub fn durable(&self) -> &Image {
        &self.durable
    }

    /// Returns the image from which reads are answered.
    pub fn newest(&self) -> &Image {
        &self.newest
    }

    pub fn free_blocks(&self) -> u32 {
        // The soft limit reserves space for writes that race past admission.
        self.capacity.saturating_sub(self.newest.data_blocks + self.capacity / 16) as u32
    }

    fn recovered(&self) -> Recovered {
        let image = &self.newest;
        let mark = |((pg, volume), (wm, newest)): (&(PgId, VolumeId), &(Version, Version))| {
            (*volume, *pg, *wm, *newest)
        };
        Recovered {
            heads: image.heads.iter().map(|(v, h)| (*v, *h)).collect(),
            pgs: image.pgs.iter().map(|(p, e)| (*p, *e)).collect(),
            watermarks: image.marks.iter().map(mark).collect(),
            layers: image.layers.iter().map(|(l, v)| (*v, *l)).collect(),
            deleted_layers: image.deleted.iter().map(|(l, v)| (*v, *l)).collect(),
            ..Recovered::default()
        }
    }
}

/// Returns whether `op` overwrites, repairs or drops the block `key`.
fn is_replaced_by(key: &BlockKey, op: &StoreOp) -> bool {
    let (pg, layer, block) = *key;
    match op {
        StoreOp::Write { pg: p, layer: l, block: first, body, .. } => {
            let blocks = *first..first + u64::from(body.blocks());
            (pg, layer) == (*p, *l) && blocks.contains(&block)
        }
        StoreOp::Assign(op) => {
            let covers = |(first, body): &(u64, Body)| {
                (*first..first + u64::from(body.blocks())).contains(&block)
            };
            (pg, layer) == (op.pg, op.layer) && op.writes.iter().any(covers)
        }
        StoreOp::Copy { pg: p, layer: l, items, .. } => {
            (pg, layer) == (*p, *l) && items.iter().any(|i| i.block == block)
        }
        StoreOp::Repair { pg: p, layer: l, block: b, .. } => *key == (*p, *l, *b),
        StoreOp::DropPg { pg: p } => pg == *p,
        _ => false,
    }
}
