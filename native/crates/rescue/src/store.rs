//! The store of one disk, with blocking reads. Whatever fails here costs only this disk's blocks, and
//! the caller then turns to another disk.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use shoal_offline::member_state;
use shoal_store::{
    Budget, Damage, DiskIo, IoError, IoKind, LayerState, Params, ReadOnlyStore, RecoveredStore,
    Recovery, RecoveryError, TornBatch,
};
use shoal_types::geometry::CHUNK_BLOCKS_DEFAULT;
use shoal_types::message::CopyEntry;
use shoal_types::pg::HeldReplica;
use shoal_types::{
    BlockState, DiskId, LayerId, LayerSet, PgEpoch, PgId, PolicyId, Presence, StoreOp, StoreReply,
    Version, VolumeId,
};

use crate::medium::Medium;

/// The memory for each store's index pages. A rescue reads them in order, and each only once.
const INDEX_BYTES: u64 = 32 << 20;
/// The number of chunks in one page of a list.
const PAGE_CHUNKS: u32 = 4096;

/// The layers of one volume in one PG.
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    pub volume: VolumeId,
    pub pg: PgId,
    pub layers: &'a LayerSet,
}

/// What a set of layers holds at one address.
#[derive(Clone, Debug)]
pub struct Stored {
    /// The highest layer that holds the address; 0 if none does, or if its index is lost.
    pub layer: LayerId,
    /// An upper bound of the PG epoch under which it was written.
    pub stamp: PgEpoch,
    /// The content of the block. It is `Lost` if the block or its index is corrupt.
    pub state: BlockState,
}

impl Stored {
    const ABSENT: Self = Self::unplaced(BlockState::Absent);
    const UNREADABLE: Self = Self::unplaced(BlockState::Lost { crc: 0 });

    /// Returns whether it is unknown if any layer holds the address.
    pub fn lacks_index(&self) -> bool {
        self.layer == LayerId(0) && self.state != BlockState::Absent
    }

    const fn unplaced(state: BlockState) -> Self {
        Self { layer: LayerId(0), stamp: PgEpoch::ZERO, state }
    }
}

/// A store whose logs have been replayed.
pub struct DiskStore {
    pub medium: Medium,
    /// The damage at which the replay of a log has ended.
    pub log_damage: Option<Damage>,
    /// The invalid last batch of the data log, whose writes may have been acknowledged.
    pub torn_batch: Option<TornBatch>,
    /// The end of the data log, in cells.
    pub log_position: u64,
    /// The owner and the state of each layer.
    pub layers: BTreeMap<LayerId, (VolumeId, LayerState)>,
    /// The history of each replica, with the newest epoch of its PG that this store has seen.
    replicas: BTreeMap<PgId, (HeldReplica, PgEpoch)>,
    /// The opened store. It is `None` after a panic, which metadata that passes its checksums
    /// should never cause.
    store: RefCell<Option<ReadOnlyStore>>,
    failed_blocks: Cell<u64>,
}

impl DiskStore {
    /// Replays the logs of `medium`, which must have its log device and its cipher. The error says why
    /// the store cannot be read.
    pub fn open(medium: Medium) -> Result<Self, String> {
        let recovered = catch_unwind(AssertUnwindSafe(|| recover(&medium)));
        let recovered = recovered.map_err(|_| "its metadata is inconsistent".to_owned())?;
        let recovered = recovered.map_err(|error| error.to_string())?;
        let held = member_state(&recovered, Vec::new()).replicas(|pg| recovered.newest_stamp(pg));
        let with_epoch = |one: HeldReplica| (one.pg, (one, recovered.pg_epoch(one.pg)));
        let layers = recovered.layers().into_iter();
        Ok(Self {
            medium,
            log_damage: recovered.log_damage(),
            torn_batch: recovered.torn_batch().cloned(),
            log_position: recovered.log_position(),
            layers: layers.map(|(layer, volume, state)| (layer, (volume, state))).collect(),
            replicas: held.into_iter().map(with_epoch).collect(),
            store: RefCell::new(Some(recovered.read_only())),
            failed_blocks: Cell::new(0),
        })
    }

    pub fn disk(&self) -> DiskId {
        self.medium.superblock.identity.disk
    }

    /// Returns the number of block reads that have failed so far.
    pub fn failed_blocks(&self) -> u64 {
        self.failed_blocks.get()
    }

    /// Returns how often the PGs of a policy have split at most in this store.
    pub fn splits(&self, policy: PolicyId) -> u8 {
        let own = self.replicas.iter().filter(|(pg, _)| pg.policy == policy);
        own.map(|(_, (_, epoch))| epoch.splits()).max().unwrap_or(0)
    }

    /// Returns the replica of a PG, if the store has split it exactly this often.
    pub fn replica(&self, pg: PgId, splits: u8) -> Option<HeldReplica> {
        self.replicas.get(&pg).filter(|(_, epoch)| epoch.splits() == splits).map(|(held, _)| *held)
    }

    /// Returns the newest epoch of a PG that the store has seen, even if it has not served in it.
    pub fn seen_epoch(&self, pg: PgId) -> PgEpoch {
        self.replicas.get(&pg).map_or(PgEpoch::ZERO, |(_, epoch)| *epoch)
    }

    /// Returns whether the store may lack its last writes to one of `layers` (rule X10).
    pub fn is_torn(&self, layers: &LayerSet) -> bool {
        self.torn_batch.as_ref().is_some_and(|batch| batch.may_touch(layers))
    }

    /// Returns the watermark and the newest version of a volume in a PG.
    pub fn marks(&self, volume: VolumeId, pg: PgId) -> (Version, Version) {
        let store = self.store.borrow();
        let marks = store.as_ref().map(|s| (s.watermark(volume, pg), s.newest_version(volume, pg)));
        marks.unwrap_or_default()
    }

    /// Reads up to 256 addresses, each from the highest layer that holds it (rule S1).
    pub fn read(&self, scope: Scope<'_>, run: Range<u64>) -> Vec<Stored> {
        let Scope { volume, pg, layers } = scope;
        let block = run.start;
        let blocks = (run.end - run.start) as u32;
        let op = StoreOp::Resolve { volume, pg, layers: layers.clone(), block, blocks };
        let Some(StoreReply::Resolved(resolved)) = self.run(op) else {
            return self.read_by_chunks(scope, run);
        };
        let mut found = Vec::with_capacity(resolved.len());
        for same in resolved.chunk_by(PartialEq::eq) {
            let first = run.start + found.len() as u64;
            match same[0] {
                (_, Presence::Absent) => found.resize(found.len() + same.len(), Stored::ABSENT),
                (layer, _) => self.read_layer(pg, layer, first, same.len() as u32, &mut found),
            }
        }
        found
    }

    /// Reads a run one chunk at a time, so that only the chunks whose index is lost count as lost.
    fn read_by_chunks(&self, scope: Scope<'_>, run: Range<u64>) -> Vec<Stored> {
        let chunk_end = (run.start + 1).next_multiple_of(CHUNK_BLOCKS_DEFAULT.into());
        if chunk_end >= run.end {
            self.failed_blocks.update(|count| count + run.end - run.start);
            return vec![Stored::UNREADABLE; (run.end - run.start) as usize];
        }
        [self.read(scope, run.start..chunk_end), self.read(scope, chunk_end..run.end)].concat()
    }

    fn read_layer(&self, pg: PgId, layer: LayerId, block: u64, blocks: u32, out: &mut Vec<Stored>) {
        let whole = self.run(StoreOp::ReadVersioned { pg, layer, block, blocks });
        let found = match whole {
            Some(StoreReply::Versioned(found)) => found,
            _ => (block..).take(blocks as usize).map(|at| self.describe(pg, layer, at)).collect(),
        };
        out.extend(found.into_iter().map(|(_, stamp, state)| Stored { layer, stamp, state }));
    }

    /// Reads one address of one layer. It is `Lost` if it cannot be read.
    pub fn describe(&self, pg: PgId, layer: LayerId, block: u64) -> (Version, PgEpoch, BlockState) {
        let found = match self.run(StoreOp::Describe { pg, layer, block }) {
            Some(StoreReply::Versioned(mut found)) => found.pop(),
            _ => None,
        };
        let found = found.unwrap_or((Version::ZERO, PgEpoch::ZERO, BlockState::Lost { crc: 0 }));
        if matches!(found.2, BlockState::Lost { .. }) {
            self.failed_blocks.update(|count| count + 1);
        }
        found
    }

    /// Lists the chunks of a PG that have pending or suspect rows.
    pub fn list_areas(&self, pg: PgId) -> Vec<CopyEntry> {
        let mut chunks: Vec<CopyEntry> = Vec::new();
        loop {
            let after = chunks.last().map(|last| (last.layer, last.block));
            let page = self.run(StoreOp::ListAreas { pg, after, limit: PAGE_CHUNKS });
            // Only a fenced store fails, and all of its reads then fail too.
            let Some(StoreReply::Changed { entries, more }) = page else { return chunks };
            chunks.extend(entries);
            if !more {
                return chunks;
            }
        }
    }

    fn run(&self, op: StoreOp) -> Option<StoreReply> {
        let mut slot = self.store.borrow_mut();
        let store = slot.as_mut()?;
        let run = || store.run(op, |offset, len| self.medium.read(offset, len));
        let result = catch_unwind(AssertUnwindSafe(run));
        result.inspect_err(|_| *slot = None).ok()?.ok()
    }
}

fn recover(medium: &Medium) -> Result<RecoveredStore, RecoveryError> {
    let layout = &medium.superblock.layout;
    // A truncated image is read like a disk whose end is unreadable.
    let log_bytes = medium.file.log.as_ref().and_then(|_| layout.log_bytes());
    let mut recovery = Recovery::salvage(Params {
        cluster_id: medium.superblock.identity.cluster_id,
        disk: Some(medium.superblock.identity.disk),
        device_bytes: medium.store_bytes(),
        log_bytes,
        start_id: 0,
        budget: Budget { memory_bytes: INDEX_BYTES, ..Budget::default() },
    });
    while let Some(DiskIo { id, kind }) = recovery.poll() {
        let result = match kind {
            IoKind::Read { offset, len } => medium.read(offset, len).map(Some),
            // A sync serves only a later start, which must read the same bytes as this one.
            IoKind::Sync(_) => Ok(None),
            IoKind::Write { .. } | IoKind::Discard { .. } => Err(IoError { code: libc::EROFS }),
        };
        recovery.on_io(id, result);
    }
    let outcome = recovery.take().expect("a recovery without commands has ended");
    outcome.map(|(store, _)| store)
}
