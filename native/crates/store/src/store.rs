//! The `Store` state machine: accepts ops and disk completions, and emits disk commands and
//! results.
//!
//! This file has its fields, its entry points and its queries. The `write`, `read`, `background`
//! and `integrity` modules implement its phases.

use std::collections::{BTreeMap, HashSet, VecDeque};

use bytes::Bytes;
use shoal_types::fast_hash::FastMap;
use shoal_types::{
    HeadEpoch, LayerId, PgEpoch, PgId, StoreError, StoreOp, StoreReply, Version, VolumeId,
};

use crate::background::Background;
use crate::background::checkpoint::CheckpointIo;
use crate::background::discard::Discards;
use crate::background::pack::Packer;
use crate::growth::Growth;
use crate::index::{Key, KeyRange};
use crate::integrity::metadata_check::{MetadataCheck, MetadataPart};
use crate::integrity::repair::Replacement;
use crate::io::{DiskIo, IoError, IoId, IoKind, Output};
use crate::ondisk::codec::Seal;
use crate::ondisk::layout::{CELL_BYTES, Layout};
use crate::ondisk::packed_piece::PieceCodec;
use crate::ondisk::ring::Ring;
use crate::ondisk::root::RootHeader;
use crate::params::{Budget, Identity};
use crate::read::index_pages::IndexReads;
use crate::read::resolve::Resolve;
use crate::read::{ReadMode, Reads};
use crate::state::tables::{LayerState, WatermarkRow};
use crate::state::{BlockAt, State};
use crate::state_backup::StateBackup;
use crate::stats::{Memory, Stats};
use crate::write::change::{check_range, prepare};
use crate::write::commit::Commits;
use crate::write::direct::DirectWrites;

/// The purpose of a disk command, which determines the handler of its completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IoUse {
    /// Part of the data log batch in flight.
    Commit,
    /// A direct write that starts at this cell.
    Direct(u64),
    /// Part of the metadata log batch in flight.
    Meta,
    /// A write or sync of the fold.
    Job,
    /// A command of the checkpoint.
    Checkpoint(CheckpointIo),
    /// A read of the index page in this cell.
    IndexPage(u64),
    /// A command of the metadata check.
    Check(MetadataPart),
    /// Part of the cluster state.
    Map,
    /// A superblock copy of a growth.
    Growth,
    /// A discard of free cells.
    Discard,
    /// One part of a read.
    Data { read: u64, part: usize },
    /// One packed piece of a read.
    Piece { read: u64, piece: usize },
    /// A checksum page that reads are waiting for.
    CrcPage(u64),
}

/// The store of one disk, obtained from [`Opening`](crate::Opening).
///
/// After every [`submit`](Self::submit), [`on_io`](Self::on_io) and [`tick`](Self::tick), the
/// driver must call [`poll`](Self::poll) until it returns `None`.
pub struct Store {
    pub(crate) identity: Identity,
    /// The raw superblock, so that a repair preserves fields that only a newer version understands.
    pub(crate) superblock: Bytes,
    pub(crate) layout: Layout,
    pub(crate) seal: Seal,
    pub(crate) start_id: u64,
    pub(crate) budget: Budget,
    pub(crate) state: State,
    /// Blocks stored as lost since this start. The write with their data may still arrive, with the
    /// same version and stamp. After a restart the member rejoins, so any such write has a newer
    /// stamp.
    pub(crate) lost_blocks: HashSet<BlockAt>,
    pub(crate) data_log: Ring,
    pub(crate) meta_log: Ring,
    /// The header of the newest durable root.
    pub(crate) root: RootHeader,
    pub(crate) commits: Commits,
    pub(crate) direct: DirectWrites,
    pub(crate) reads: Reads,
    pub(crate) index_reads: IndexReads,
    pub(crate) background: Background,
    pub(crate) discards: Discards,
    pub(crate) packer: Packer,
    pub(crate) codec: PieceCodec,
    pub(crate) check: Option<MetadataCheck>,
    pub(crate) growth: Option<Growth>,
    pub(crate) map: StateBackup,
    pub(crate) counters: Stats,
    fenced: bool,
    out: VecDeque<Output>,
    ios: FastMap<u64, IoUse>,
    next_io: u64,
    now_ms: u64,
}

/// The result of recovery, from which `Store::new` builds the store.
pub(crate) struct StoreParts {
    pub identity: Identity,
    pub superblock: Bytes,
    pub layout: Layout,
    pub start_id: u64,
    pub budget: Budget,
    pub state: State,
    pub data_log: Ring,
    pub meta_log: Ring,
    pub root: RootHeader,
    pub map: StateBackup,
    pub next_io: u64,
}

impl Store {
    pub(crate) fn new(parts: StoreParts) -> Self {
        let mut store = Self {
            identity: parts.identity,
            superblock: parts.superblock,
            layout: parts.layout,
            seal: Seal::new(&parts.identity.store_uuid),
            start_id: parts.start_id,
            budget: parts.budget,
            state: parts.state,
            lost_blocks: HashSet::new(),
            data_log: parts.data_log,
            meta_log: parts.meta_log,
            root: parts.root,
            commits: Commits::default(),
            direct: DirectWrites::default(),
            reads: Reads::default(),
            index_reads: IndexReads::default(),
            background: Background::default(),
            discards: Discards::default(),
            packer: Packer::default(),
            codec: PieceCodec::default(),
            check: None,
            growth: None,
            map: parts.map,
            counters: Stats::default(),
            fenced: false,
            out: VecDeque::new(),
            ios: FastMap::default(),
            next_io: parts.next_io,
            now_ms: 0,
        };
        store.schedule_unfinished_jobs();
        store
    }

    /// Submits an op. [`Self::poll`] later returns its result as [`Output::Done`] with the same
    /// `token`, which must be unique among pending ops.
    pub fn submit(&mut self, token: u64, op: StoreOp) {
        if self.fenced {
            return self.done(token, Err(StoreError::Fenced));
        }
        let op = match op {
            StoreOp::Read { pg, layer, block, blocks } => {
                return self.submit_read(token, (pg, layer, block, blocks), ReadMode::Content);
            }
            StoreOp::ReadVersioned { pg, layer, block, blocks } => {
                return self.submit_read(token, (pg, layer, block, blocks), ReadMode::Versioned);
            }
            StoreOp::Checksums { pg, layer, block, blocks } => {
                return self.submit_read(token, (pg, layer, block, blocks), ReadMode::Checksums);
            }
            StoreOp::Describe { pg, layer, block } => {
                return self.submit_read(token, (pg, layer, block, 1), ReadMode::Description);
            }
            StoreOp::Resolve { volume, pg, layers, block, blocks } => {
                let resolve = Resolve { token, volume, pg, layers, block, blocks: blocks.into() };
                return match check_range(block, resolve.blocks) {
                    Ok(()) => self.start_resolve(resolve, self.commits.next_op()),
                    Err(error) => self.done(token, Err(error)),
                };
            }
            StoreOp::Repair { pg, layer, block, data, crc, source } => {
                let bytes = Replacement { data, crc, source };
                return self.submit_repair(token, (pg, layer, block), bytes);
            }
            list @ (StoreOp::Unsettled { .. }
            | StoreOp::Changed { .. }
            | StoreOp::Recent { .. }
            | StoreOp::ListAreas { .. }) => {
                return self.submit_list(token, list);
            }
            change => change,
        };
        match prepare(op).expect("reads and lists were handled above") {
            Ok(change) => self.enqueue(token, change),
            Err(error) => self.done(token, Err(error)),
        }
    }

    /// Returns the next disk command or result, or `None` if the store is waiting for input.
    pub fn poll(&mut self) -> Option<Output> {
        if self.out.is_empty() && !self.fenced {
            self.pump();
        }
        self.out.pop_front()
    }

    /// Like [`Self::poll`], but advances only reads and lists.
    pub(crate) fn poll_reads(&mut self) -> Option<Output> {
        if self.out.is_empty() && !self.fenced {
            if self.pump_lists() {
                self.out.push_back(Output::More);
            }
            self.start_index_reads();
            self.state.index.evict();
        }
        self.out.pop_front()
    }

    /// Completes a disk command that [`Self::poll`] returned. A failed write or sync fences the
    /// store.
    ///
    /// # Panics
    /// If `id` is not in flight.
    pub fn on_io(&mut self, id: IoId, result: Result<Option<Bytes>, IoError>) {
        let usage = self.ios.remove(&id.0).expect("the command is in flight");
        if self.fenced {
            return;
        }
        match (usage, result) {
            (IoUse::Data { read, part }, result) => self.on_data(read, part, result.ok().flatten()),
            (IoUse::Piece { read, piece }, result) => {
                self.on_piece(read, piece, result.ok().flatten());
            }
            (IoUse::Check(part), result) => self.on_check_io(part, result),
            (IoUse::CrcPage(number), result) => self.on_crc_page(number, result.ok().flatten()),
            (IoUse::IndexPage(cell), result) => self.on_index_page(cell, result.ok().flatten()),
            (IoUse::Checkpoint(io @ CheckpointIo::CrcRead { .. }), result) => {
                self.on_checkpoint_io(io, result.ok().flatten());
            }
            (IoUse::Discard, _) => self.release_discarded(),
            // A failed write or sync is never retried, because it is unknown what reached the
            // media.
            (_, Err(_)) => self.fence(),
            (IoUse::Commit, Ok(_)) => self.on_commit_io(),
            (IoUse::Direct(cell), Ok(_)) => self.on_direct_io(cell),
            (IoUse::Meta, Ok(_)) => self.on_meta_io(),
            (IoUse::Job, Ok(_)) => self.on_job_io(),
            (IoUse::Checkpoint(io), Ok(_)) => self.on_checkpoint_io(io, None),
            (IoUse::Map, Ok(_)) => self.on_map_io(),
            (IoUse::Growth, Ok(_)) => self.on_growth_io(),
        }
    }

    /// Advances the store's clock to a monotonic time in milliseconds. The clock drives idle and
    /// paced folds, read retries and the time limit of [`Self::close`].
    pub fn tick(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        self.fold_if_idle(self.now_ms);
        self.state.backlog.tick(self.now_ms, &self.state.tables);
    }

    /// Returns when [`Self::tick`] should be called next, in milliseconds.
    pub fn next_deadline(&self) -> Option<u64> {
        let background = &self.background;
        let closing = background.closing.filter(|until| self.now_ms < *until);
        let deadlines = [
            self.idle_deadline(self.now_ms),
            self.pacing_deadline(),
            background.deadline().filter(|at| self.now_ms < *at),
            self.index_reads.retry_at(),
            self.discard_deadline(),
            self.pack_deadline(),
            closing,
        ];
        if self.fenced { None } else { deadlines.into_iter().flatten().min() }
    }

    /// Returns whether the store is fenced: it rejects every op and writes nothing more.
    pub fn is_fenced(&self) -> bool {
        self.fenced
    }

    /// Returns the current budget.
    pub fn budget(&self) -> Budget {
        self.budget
    }

    /// Replaces the budget. Dirty data above the new limit is kept, but cannot grow.
    pub fn set_budget(&mut self, budget: Budget) {
        self.budget = budget;
        self.state.index.set_budget(budget.index_bytes);
        self.state.crcs.set_cache_bytes(budget.crc_cache_bytes);
    }

    /// Fences the store until it is reopened, as after a write error. All pending ops fail with
    /// [`StoreError::Fenced`].
    pub fn fence(&mut self) {
        self.fenced = true;
        self.cancel_map_writes();
        self.out.retain(|o| matches!(o, Output::Done { .. }));
        let check = self.check.take().map(|check| check.token);
        self.out.extend(check.map(|token| Output::Done { token, result: Err(StoreError::Fenced) }));
        for token in self.commits.drain_tokens().into_iter().chain(self.reads.drain_tokens()) {
            self.done(token, Err(StoreError::Fenced));
        }
    }

    /// Returns whether nothing is in flight or queued, and no job is running that a closing store
    /// would wait for.
    pub fn is_idle(&self) -> bool {
        self.out.is_empty()
            && self.ios.is_empty()
            && self.commits.is_empty()
            && self.reads.is_empty()
            && self.check.is_none()
            && self.map.is_idle()
            && self.index_reads.len() == 0
            && (!self.job_is_active() || self.is_stuck())
            && !self.checkpoint_is_active()
    }

    /// Returns the highest head epoch submitted for the volume. It is durable once its op has
    /// completed.
    pub fn head_epoch(&self, volume: VolumeId) -> HeadEpoch {
        self.state.tables.head_epoch(volume).max(self.commits.head_epoch(volume))
    }

    /// Returns the highest epoch submitted for the PG. It is durable once its op has completed.
    pub fn pg_epoch(&self, pg: PgId) -> PgEpoch {
        self.state.tables.pg_epoch(pg).max(self.commits.pg_epoch(pg))
    }

    /// Returns the watermark of the volume in the PG; `Version::ZERO` if it has none.
    pub fn watermark(&self, volume: VolumeId, pg: PgId) -> Version {
        let pg = self.state.tables.pg_number(pg);
        pg.map_or(Version::ZERO, |pg| self.state.tables.watermark_row(volume, pg).watermark)
    }

    /// Returns the newest version of the volume that was stored in the PG since the PG was last
    /// dropped.
    pub fn newest_version(&self, volume: VolumeId, pg: PgId) -> Version {
        let pg = self.state.tables.pg_number(pg);
        pg.map_or(Version::ZERO, |pg| self.state.tables.watermark_row(volume, pg).newest)
    }

    /// Returns (volume, PG, watermark, newest version) for every pair that has or inherits a row.
    pub fn watermarks(&self) -> Vec<(VolumeId, PgId, Version, Version)> {
        let tables = &self.state.tables;
        let mut pairs = BTreeMap::new();
        for (volume, owner, _) in tables.watermarks() {
            pairs.extend(tables.live_descendants(owner).map(|(local, pg)| ((volume, local), pg)));
        }
        let describe = |((volume, local), pg)| {
            let WatermarkRow { watermark, newest } = tables.watermark_row(volume, local);
            (volume, pg, watermark, newest)
        };
        pairs.into_iter().map(describe).collect()
    }

    /// Returns every volume with its head epoch.
    pub fn volumes(&self) -> Vec<(VolumeId, HeadEpoch)> {
        self.state.tables.volumes().collect()
    }

    /// Returns every PG with its epoch.
    pub fn pgs(&self) -> Vec<(PgId, PgEpoch)> {
        self.state.tables.pgs().collect()
    }

    /// Returns an upper bound of the stamps of the PG's blocks, which may come from a removed
    /// block or from the other half of a split; `PgEpoch::ZERO` if there are none.
    pub fn newest_stamp(&self, pg: PgId) -> PgEpoch {
        let Some(pg) = self.state.tables.pg_number(pg) else { return PgEpoch::ZERO };
        let pg = self.state.tables.space_of(pg);
        let dirty = self.state.dirty.range(KeyRange::of_pg(pg)).flat_map(|(_, chunk)| chunk.iter());
        dirty.map(|(_, block)| block.stamp.epoch).fold(self.state.index.epoch_max(pg), PgEpoch::max)
    }

    /// Returns every layer that has not been forgotten, with its volume and state.
    pub fn layers(&self) -> Vec<(LayerId, VolumeId, LayerState)> {
        let rows = self.state.tables.layers();
        let state = |deleted| if deleted { LayerState::Deleted } else { LayerState::Live };
        rows.map(|(_, row)| (row.layer, row.volume, state(row.deleted))).collect()
    }

    /// Returns the number of data blocks in a layer. Dirty ones count if their index page is cached.
    pub fn layer_usage(&self, layer: LayerId) -> u64 {
        self.layer_usages(&[layer])[0].1
    }

    /// Returns [`Store::layer_usage`] for each layer, with one pass over the dirty blocks.
    pub fn layer_usages(&self, layers: &[LayerId]) -> Vec<(LayerId, u64)> {
        let state = &self.state;
        let stored = |number| (number, state.blocks_of(number));
        let mut counts: BTreeMap<u32, u64> =
            layers.iter().filter_map(|layer| state.tables.live_layer(*layer)).map(stored).collect();
        if !counts.is_empty() {
            for (key, chunk) in state.dirty.from(Key::MIN) {
                let Some(count) = counts.get_mut(&key.chunk.layer) else { continue };
                let Ok(entry) = state.index.get(key) else { continue };
                let held = entry.map_or(0, |entry| entry.data_mask());
                *count = chunk.iter().fold(*count, |sum, (bit, block)| {
                    let had = held >> bit & 1 == 1;
                    let has = block.content.is_data();
                    (sum + u64::from(has && !had)).saturating_sub(u64::from(had && !has))
                });
            }
        }
        let count = |layer| state.tables.live_layer(layer).map_or(0, |number| counts[&number]);
        layers.iter().map(|layer| (*layer, count(*layer))).collect()
    }

    /// Returns the durable end of the data log, in cells. It increases with every start and every
    /// commit, so a lower value reveals a rolled-back disk.
    pub fn log_position(&self) -> u64 {
        self.data_log.head.lsn
    }

    /// Returns the disk size for which the store was formatted, or to which it has grown.
    pub fn device_bytes(&self) -> u64 {
        self.layout.device_cells * CELL_BYTES
    }

    /// Returns the identity recorded in the superblock.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the current gauges and counters.
    pub fn stats(&self) -> Stats {
        let state = &self.state;
        Stats {
            cells_total: self.layout.cells.cells,
            cells_free: state.space.free(),
            cells_quarantined: state.space.quarantined(),
            blocks_writable: self.free_blocks_soft(),
            cells_reserved: state.reservations.outstanding(),
            cells_overcommitted: self.reservation_shortfall(),
            cells_kept_free: self.soft_reserve(),
            blocks_stored: state.blocks_stored(),
            blocks_logical: state.layer_blocks.keys().map(|layer| state.blocks_of(*layer)).sum(),
            data_log_bytes: self.data_log.cells() * 4096,
            data_log_used: self.data_log.used() * 4096,
            meta_log_bytes: self.meta_log.cells() * 4096,
            meta_log_used: self.meta_log.used() * 4096,
            log_device_bytes: self.layout.log_bytes().unwrap_or(0),
            log_device_free_bytes: state.space.free_on_log() * CELL_BYTES,
            queued_ops: self.commits.queued() as u64,
            root_bytes: self.root_bytes(),
            root_bytes_max: self.root_bytes_max(),
            index_bytes: state.index.page_count() * CELL_BYTES,
            lost_ranges: state.tables.lost().len() as u64,
            tables_full: self.metadata_full(),
            fenced: self.fenced,
            memory: Memory {
                index: state.index.fixed_bytes() + state.crcs.directory_bytes(),
                index_cache: state.index.cache_bytes(),
                dirty: state.dirty.bytes(),
                crc_overlay: state.crcs.overlay_bytes(),
                crc_cache: state.crcs.cache_bytes(),
                free_map: state.space.bytes(),
                tables: state.tables.bytes(),
            },
            ..self.counters
        }
    }

    pub(crate) fn done(&mut self, token: u64, result: Result<StoreReply, StoreError>) {
        self.out.push_back(Output::Done { token, result });
    }

    pub(crate) fn issue(&mut self, usage: IoUse, kind: IoKind) {
        assert!(!self.fenced, "a fenced store does not access its disk");
        debug_assert!(kind.is_aligned(), "the command for {usage:?} covers whole cells");
        let id = self.next_io;
        self.next_io += 1;
        self.ios.insert(id, usage);
        self.out.push_back(Output::Io(DiskIo { id: IoId(id), kind }));
    }

    /// Returns whether the metadata check has a read or repair of a superblock in flight.
    pub(crate) fn is_checking_superblocks(&self) -> bool {
        use MetadataPart::{Superblock, SuperblockRewrite};
        self.ios
            .values()
            .any(|io| matches!(io, IoUse::Check(Superblock { .. } | SuperblockRewrite)))
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn pump(&mut self) {
        loop {
            let queue = self.pump_queue();
            if self.background.starved {
                // The log can never be emptied. Fencing lets the other members continue without
                // this store.
                return self.fence();
            }
            let list = self.pump_lists();
            let checkpoint = self.pump_checkpoint();
            let job = self.pump_job();
            self.start_index_reads();
            if !(queue || list || checkpoint || job) {
                break;
            }
            // Yield after each time slice. The next disk completion resumes a job, or `Output::More`
            // if there is none. A list has a caller that waits, so it does not depend on the disk.
            if list || checkpoint || self.job_has_slices() {
                if self.out.is_empty() && (list || self.ios.is_empty()) {
                    self.out.push_back(Output::More);
                }
                break;
            }
        }
        self.pump_discards();
        self.state.index.evict();
    }
}
