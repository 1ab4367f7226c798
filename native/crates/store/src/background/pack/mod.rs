//! The pack job: compresses cold data of the volumes that the driver names (docs/internals/store.md,
//! "Pack").
//!
//! A pass over a volume's entries in one PG consists of batches, and each batch is one job. No fold
//! or purge runs during a batch, so its entries and their cells do not change. The order is that of a
//! fold: write the pieces to new cells, sync, durably log the entries, and only then free the old
//! cells.

mod chunk;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use shoal_types::erasure::AREA_BLOCKS;
use shoal_types::{LayerId, VolumeId, mutant};

use crate::background::Job;
use crate::index::packed::UNIT_BLOCKS;
use crate::index::{ChunkKey, Key, KeyRange, PageSummary, Pins};
use crate::ondisk::layout::CELL_BYTES;
use crate::ondisk::meta_record::EntryChange;
use crate::state::CHUNK;
use crate::state::pack_backlog::Scope;
use crate::store::Store;
use crate::write::change::Change;

use chunk::{ChunkPack, is_full};

/// The most index pages scanned per time slice.
const SLICE_PAGES: usize = if cfg!(test) { 2 } else { 4 };
/// While the store has other work, a batch is followed by a pause of this many times its duration.
const PAUSE_FACTOR: u64 = 3;
const PAUSE_MS_MAX: u64 = 2_000;

/// The state of packing between two batches.
#[derive(Default)]
pub(crate) struct Packer {
    pass: Option<Pass>,
    /// The volumes to pack at once, each when the data log's tail has reached this LSN.
    requests: BTreeMap<VolumeId, u64>,
    /// Whether any op was submitted since the previous batch.
    pub has_clients: bool,
    paused_until_ms: u64,
}

struct Pass {
    scope: Scope,
    /// The keys that are left to scan.
    keys: KeyRange,
}

impl Pass {
    fn from(scope: Scope, first: Key) -> Self {
        // The addresses beyond those of the volume hold pending shards.
        let last =
            ChunkKey { chunk: (AREA_BLOCKS / CHUNK - 1) as u32, layer: u32::MAX, ..first.chunk };
        Self { scope, keys: KeyRange { pg: first.pg, first: first.chunk, last } }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Scanning,
    Reading,
    /// Compressing one unit per time slice, from this one on.
    Compressing(usize),
    Writing,
    Syncing,
    Logging,
}

/// One batch.
pub(crate) struct Pack {
    phase: Phase,
    scope: Scope,
    started_ms: u64,
    pins: Pins,
    /// Unit `n` of the batch is unit `n % 2` of chunk `n / 2`.
    chunks: Vec<ChunkPack>,
    reads_left: usize,
    /// The records of the metadata batch in flight.
    records: Vec<u8>,
}

impl Pack {
    pub fn has_slices(&self) -> bool {
        matches!(self.phase, Phase::Scanning | Phase::Compressing(_))
    }

    /// Returns whether it has logged entries that memory does not reflect yet.
    pub fn is_logging(&self) -> bool {
        self.phase == Phase::Logging
    }
}

impl Store {
    /// Sets the volumes whose data is packed once it has not changed for `age_ms` milliseconds. What
    /// is packed already stays so. A store forgets this when it is closed.
    pub fn set_compressed(&mut self, volumes: BTreeSet<VolumeId>, age_ms: u64) {
        self.packer.requests.retain(|volume, _| volumes.contains(volume));
        self.packer.pass.take_if(|pass| !volumes.contains(&pass.scope.pair.0));
        self.state.backlog.set_volumes(volumes, age_ms, &self.state.tables);
    }

    /// Packs the settled data of a compressed volume without waiting for it to be cold.
    pub fn pack_now(&mut self, volume: VolumeId) {
        if self.state.backlog.includes(volume) {
            self.packer.requests.insert(volume, self.data_log.head.lsn);
        }
    }

    /// Returns whether a pass over the volume is running or due.
    pub fn is_packing(&self, volume: VolumeId) -> bool {
        let scopes =
            [self.packer.pass.as_ref().map(|pass| pass.scope), self.pack().map(|p| p.scope)];
        self.packer.requests.contains_key(&volume)
            || self.state.backlog.is_due(volume)
            || scopes.iter().flatten().any(|scope| scope.pair.0 == volume)
    }

    /// Returns the number of a layer's data blocks minus the number of cells that they occupy.
    pub fn layer_savings(&self, layer: LayerId) -> i64 {
        let number = self.state.tables.live_layer(layer);
        number.and_then(|number| self.state.layer_savings.get(&number)).copied().unwrap_or(0)
    }

    fn pack(&self) -> Option<&Pack> {
        if let Some(Job::Pack(pack)) = &self.background.job { Some(pack) } else { None }
    }

    /// Returns when packing needs the next tick, in milliseconds.
    pub(crate) fn pack_deadline(&self) -> Option<u64> {
        self.pack_pause().into_iter().chain(self.state.backlog.deadline()).min()
    }

    /// Returns the end of the current pause between two batches, in milliseconds.
    pub(crate) fn pack_pause(&self) -> Option<u64> {
        Some(self.packer.paused_until_ms).filter(|until| self.now_ms() < *until)
    }

    /// Returns whether [`Self::pack_now`] is waiting for data that is still in the log.
    pub(super) fn pack_awaits_fold(&self) -> bool {
        self.packer.requests.values().any(|lsn| self.data_log.tail.lsn < *lsn)
    }

    /// Returns whether a batch has taken cells, which it will soon return with others.
    pub(crate) fn pack_holds_cells(&self) -> bool {
        self.pack().is_some_and(|pack| pack.chunks.iter().any(ChunkPack::has_new_cells))
    }

    /// Returns whether a change has to wait for the entries that are being logged. Only they decide
    /// whether its blocks have cells to overwrite.
    pub(crate) fn is_being_packed(&self, change: &Change) -> bool {
        mutant!(PackIgnoresOverwrite => return false);
        let Some(pack) = self.pack().filter(|pack| pack.is_logging()) else { return false };
        let Change::Assign(assign) = change else { return false };
        pack.chunks.iter().any(|chunk| assign.touches(chunk.layer, chunk.key.first_block(), CHUNK))
    }

    /// Starts a batch if one is due. Returns whether it did.
    pub(super) fn start_pack(&mut self) -> bool {
        let tail = self.data_log.tail.lsn;
        for (volume, _) in self.packer.requests.extract_if(.., |_, lsn| *lsn <= tail) {
            self.state.backlog.hasten(volume, &self.state.tables);
        }
        let has_work = self.packer.pass.is_some() || self.state.backlog.has_due();
        if !has_work || self.must_stop_packing() || self.pack_pause().is_some() {
            return false;
        }
        let Some(pass) = self.packer.pass.take().or_else(|| self.begin_pass()) else {
            return false;
        };
        self.background.job = Some(Job::Pack(Pack {
            phase: Phase::Scanning,
            scope: pass.scope,
            started_ms: self.now_ms(),
            pins: Pins::default(),
            chunks: Vec::new(),
            reads_left: 0,
            records: Vec::new(),
        }));
        self.packer.pass = Some(pass);
        true
    }

    fn must_stop_packing(&self) -> bool {
        self.background.closing.is_some() || !self.meta_has_room()
    }

    /// Takes the next item of the backlog. Items for which the store has no room stay there.
    fn begin_pass(&mut self) -> Option<Pass> {
        let has_room = self.cells_for_packing() >= UNIT_BLOCKS as u64;
        let (backlog, tables) = (&mut self.state.backlog, &self.state.tables);
        while let Some(scope) = backlog.take_due(tables) {
            let (volume, pg) = scope.pair;
            match tables.tree_of(volume) {
                Some(tree) if has_room => {
                    let chunk = ChunkKey { tree, ..ChunkKey::MIN };
                    return Some(Pass::from(scope, Key { pg: tables.space_of(pg), chunk }));
                }
                _ => backlog.defer(scope.pair, scope.floor),
            }
        }
        None
    }

    /// Ends the pass early, and leaves its entries to a later one.
    fn defer_pass(&mut self, scope: Scope) {
        self.packer.pass = None;
        self.state.backlog.defer(scope.pair, scope.floor);
    }

    /// Continues the pass with the chunk that found no room, once the batch has freed some. If it
    /// frees none, the pass ends.
    fn rewind_pass(&mut self, pack: &Pack, chunk: usize) {
        let (scope, key) = (pack.scope, pack.chunks[chunk].key);
        let frees_cells = pack.chunks.iter().any(ChunkPack::has_new_cells);
        if frees_cells && self.state.backlog.includes(scope.pair.0) {
            self.packer.pass = Some(Pass::from(scope, key));
        } else {
            self.defer_pass(scope);
        }
    }

    /// Advances the batch. Returns whether it made progress.
    pub(super) fn step_pack(&mut self, mut pack: Pack) -> bool {
        let is_ready = match pack.phase {
            Phase::Scanning => pack.pins.is_ready(),
            Phase::Reading => pack.reads_left == 0,
            Phase::Compressing(_) => true,
            Phase::Writing => self.background.is_drained(),
            Phase::Syncing => {
                self.background.is_drained() && (self.may_append_meta() || self.must_stop_packing())
            }
            Phase::Logging => !self.meta_is_in_flight(),
        };
        let next = match pack.phase {
            phase if !is_ready => Some(phase),
            Phase::Logging => self.apply_packed(&pack),
            _ if self.must_stop_packing() => self.abandon_batch(&pack),
            Phase::Scanning => self.scan_for_packing(&mut pack),
            Phase::Reading => Some(Phase::Compressing(0)),
            Phase::Compressing(unit) => Some(self.compress_unit(&mut pack, unit)),
            Phase::Writing => Some(self.sync_pieces(&pack)),
            Phase::Syncing => self.log_packed(&mut pack),
        };
        match next {
            Some(phase) => {
                pack.phase = phase;
                self.background.job = Some(Job::Pack(pack));
                if is_ready && phase == Phase::Reading {
                    self.read_units();
                }
            }
            None => self.end_batch(&pack),
        }
        is_ready
    }

    /// Scans a few index pages for chunks to pack. Returns the next phase, or `None` to end the batch.
    fn scan_for_packing(&mut self, pack: &mut Pack) -> Option<Phase> {
        if self.state.tables.live_pg(pack.scope.pair.1).is_none() {
            return self.abandon_batch(pack);
        }
        let is_wanted = |page: &PageSummary| page.version_max >= pack.scope.floor;
        for _ in 0..SLICE_PAGES {
            let Some(Pass { scope, keys }) = self.packer.pass else { break };
            let Some(segment) = self.state.index.next_segment(keys, is_wanted, &mut pack.pins)
            else {
                break;
            };
            let last = self.state.choose_chunks(scope, segment, &mut pack.chunks);
            self.packer.pass = keys.after(last).map(|keys| Pass { scope, keys });
            if is_full(&pack.chunks) {
                break;
            }
        }
        if !pack.chunks.is_empty() {
            return Some(Phase::Reading);
        }
        let must_yield = self.fold_is_due() || self.background.purge_is_pending();
        (self.packer.pass.is_some() && !must_yield).then_some(Phase::Scanning)
    }

    /// Starts the reads of the batch, any of which may complete at once.
    fn read_units(&mut self) {
        let Some(Job::Pack(pack)) = &mut self.background.job else { unreachable!("it is running") };
        let units = pack.chunks.iter().flat_map(ChunkPack::reads).enumerate();
        let reads: Vec<_> = units.filter_map(|(unit, read)| Some((unit, read?))).collect();
        pack.reads_left = reads.len();
        reads.into_iter().for_each(|(unit, read)| self.start_pack_read(unit, read));
    }

    /// Completes the read of a unit with its intact data blocks and their checksums.
    pub(crate) fn on_pack_read(&mut self, unit: usize, blocks: Vec<(Bytes, u32)>) {
        let Some(Job::Pack(pack)) = &mut self.background.job else {
            unreachable!("a batch outlives its reads")
        };
        self.counters.pack_read_bytes += blocks.len() as u64 * CELL_BYTES;
        pack.chunks[unit / 2].blocks[unit % 2] = blocks;
        pack.reads_left -= 1;
    }

    fn compress_unit(&mut self, pack: &mut Pack, unit: usize) -> Phase {
        let room = self.cells_for_packing();
        let (chunk, space) = (&mut pack.chunks[unit / 2], &mut self.state.space);
        let has_room = chunk.rewrite(unit % 2, &mut self.codec, self.seal, (space, room));
        if !has_room {
            self.rewind_pass(pack, unit / 2);
        } else if unit + 1 < 2 * pack.chunks.len() {
            return Phase::Compressing(unit + 1);
        }
        for (first, data) in pack.chunks.iter_mut().flat_map(|chunk| chunk.writes.drain(..)) {
            self.counters.pack_written_bytes += data.len() as u64;
            for (cell, content) in (first..).zip(data.chunks(CELL_BYTES as usize)) {
                self.background.writes.push((cell, data.slice_ref(content)));
            }
        }
        Phase::Writing
    }

    fn sync_pieces(&mut self, pack: &Pack) -> Phase {
        mutant!(PackNotSynced => return Phase::Syncing);
        if pack.chunks.iter().any(ChunkPack::has_new_cells) {
            self.issue_sync();
        }
        Phase::Syncing
    }

    /// Logs the new entries. A chunk that an op has touched is given up, because the op may have
    /// counted on overwriting its cells.
    fn log_packed(&mut self, pack: &mut Pack) -> Option<Phase> {
        pack.chunks.retain(|chunk| {
            let block = chunk.key.first_block();
            let is_touched = self.state.dirty.chunk(chunk.key).is_some()
                || self.commits.last_touching(chunk.pg, chunk.layer, block, CHUNK).is_some();
            mutant!(PackIgnoresOverwrite => let is_touched = false);
            if is_touched {
                chunk.release_new_cells(&mut self.state.space);
                self.state.backlog.defer(pack.scope.pair, chunk.version);
            }
            !is_touched && chunk.is_changed()
        });
        if pack.chunks.is_empty() {
            return None;
        }
        pack.chunks.iter_mut().for_each(|chunk| chunk.encode_change(&mut pack.records));
        self.append_meta(&pack.records, pack.chunks.len() as u32);
        mutant!(PackFreesBeforeDurable => self.apply_early(pack));
        Some(Phase::Logging)
    }

    /// The mutant `PackFreesBeforeDurable`: applies the entries while their batch is in flight.
    fn apply_early(&mut self, pack: &mut Pack) {
        self.apply_packed(pack);
        pack.records.clear();
        pack.chunks.clear();
    }

    fn apply_packed(&mut self, pack: &Pack) -> Option<Phase> {
        EntryChange::decode_all(&pack.records).for_each(|change| self.state.apply_change(change));
        None
    }

    fn abandon_batch(&mut self, pack: &Pack) -> Option<Phase> {
        pack.chunks.iter().for_each(|chunk| chunk.release_new_cells(&mut self.state.space));
        self.defer_pass(pack.scope);
        None
    }

    fn end_batch(&mut self, pack: &Pack) {
        let now_ms = self.now_ms();
        if std::mem::take(&mut self.packer.has_clients) {
            let pause_ms = (now_ms - pack.started_ms) * PAUSE_FACTOR;
            self.packer.paused_until_ms = now_ms + pause_ms.min(PAUSE_MS_MAX);
        }
        self.end_job();
    }
}
