//! The store of a simulated disk. [`SimStore`] is either an in-memory model, which is fast and
//! which the checkers can inspect, or the production store on a simulated medium. The plan chooses
//! one kind for all disks of a run.

pub mod image;
mod medium;
pub mod model;
mod production;
mod unreadable;

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_engine::member::Recovered;
use shoal_meta::state::ClusterState;
use shoal_types::rng::SeededRng;
use shoal_types::{
    BlockState, DiskId, LayerId, PgEpoch, PgId, Reservation, StoreError, StoreOp, StoreReply,
    VolumeId,
};

use crate::plan::Plan;
use image::{BlockKey, Image};
use medium::Medium;
use model::ModelStore;
use production::ProductionStore;

/// A fault that can be injected into a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// The next write or sync fails, and any part of it may be durable.
    WriteError,
    /// The next read fails.
    ReadError,
    /// One stored bit flips.
    Rot,
    /// The next write is acknowledged but not stored.
    LostWrite,
    /// The next write is acknowledged, but only some of its sectors are stored.
    TornWrite,
    /// The next write is stored at a wrong address.
    MisdirectedWrite,
}

/// The reason why a store failed to open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpenError {
    OtherDisk { found: DiskId },
    Damaged(String),
}

/// The cluster state on a disk. It is kept beside the medium, whose disks are too small for it.
pub type SavedCopy = Option<Arc<ClusterState>>;

pub enum SimStore {
    Model(Box<ModelStore>),
    Production(Box<ProductionStore>),
}

/// The content of a disk at one instant.
pub enum Snapshot {
    Model(Box<ModelStore>),
    Production(Medium, SavedCopy),
}

impl Snapshot {
    /// Returns the durable state of the model, or `None` for the production store.
    pub fn durable(&self) -> Option<&Image> {
        match self {
            Self::Model(model) => Some(model.durable()),
            Self::Production(..) => None,
        }
    }
}

impl SimStore {
    pub fn new(plan: &Plan, disk: DiskId) -> Self {
        if plan.production_store {
            let mut store =
                ProductionStore::new(disk, plan.scenario.device_bytes, plan.encrypts_disks);
            store.pack_percent = plan.pack_percent;
            store.may_upgrade = plan.upgrades_stores;
            Self::Production(Box::new(store))
        } else {
            Self::Model(Box::new(ModelStore::new(disk, plan.capacity)))
        }
    }

    /// Recovers the store without writing to it, and returns the state that its member starts from.
    ///
    /// # Errors
    /// If the disk holds another disk's store, a damaged store, or none.
    pub fn open(&mut self, id: DiskId) -> Result<Recovered, OpenError> {
        match self {
            Self::Model(model) => model.open(id),
            Self::Production(disk) => disk.open(id),
        }
    }

    /// Starts a run of the opened store, which accepts writes from now on.
    pub fn begin(&mut self) {
        match self {
            Self::Model(model) => model.begin(),
            Self::Production(disk) => disk.begin(),
        }
    }

    /// Returns how much the pack job has written since the run began.
    pub fn packed_bytes(&self) -> u64 {
        match self {
            Self::Model(_) => 0,
            Self::Production(disk) => disk.packed_bytes(),
        }
    }

    /// Sets the reservations of a running store. The model has none.
    pub fn set_reservations(&mut self, rows: &[Reservation]) {
        if let Self::Production(disk) = self {
            disk.set_reservations(rows);
        }
    }

    /// Closes a store that was opened.
    pub fn close(&mut self) {
        match self {
            Self::Model(_) => {}
            Self::Production(disk) => disk.close(),
        }
    }

    /// Returns the log position. It only grows, unless a fault replaces the disk's content.
    pub fn position(&self) -> u64 {
        match self {
            Self::Model(model) => model.position(),
            Self::Production(disk) => disk.position(),
        }
    }

    /// Returns whether corruption at the end of the log may hide acknowledged writes.
    pub fn may_have_lost_writes(&self) -> bool {
        match self {
            Self::Model(_) => false,
            Self::Production(disk) => disk.may_have_lost_writes(),
        }
    }

    /// Injects bit rot immediately, or arms any other fault for the next matching I/O.
    pub fn arm(&mut self, fault: DiskFault, rng: &mut SeededRng) {
        match self {
            Self::Model(model) => model.arm(fault, rng),
            Self::Production(disk) => disk.arm(fault),
        }
    }

    /// Makes one block unreadable and returns whether it did. Only the model supports this.
    pub fn corrupt_block(&mut self, key: BlockKey) -> bool {
        match self {
            Self::Model(model) => model.corrupt_block(key),
            Self::Production(_) => false,
        }
    }

    /// Returns whether the store has injected corruption, or an armed fault other than a write
    /// error.
    pub fn is_damaged(&self) -> bool {
        match self {
            Self::Model(model) => model.is_damaged(),
            Self::Production(disk) => disk.is_damaged(),
        }
    }

    /// Returns whether some block was stored as lost, without data.
    pub fn has_lost_blocks(&self) -> bool {
        match self {
            Self::Model(model) => model.has_lost_blocks(),
            Self::Production(disk) => disk.has_lost_blocks(),
        }
    }

    /// Returns the PGs that have lost an index page.
    pub fn damaged_pgs(&self) -> &[PgId] {
        match self {
            Self::Model(_) => &[],
            Self::Production(disk) => disk.damaged_pgs(),
        }
    }

    pub fn is_block_lost(&self, key: &BlockKey) -> bool {
        match self {
            Self::Model(model) => model.is_block_lost(key),
            Self::Production(disk) => disk.is_block_lost(key),
        }
    }

    /// Returns the blocks that are known to be unreadable. The damage of a production store is in
    /// sectors, so a corrupt block is known only once it has been read.
    pub fn bad_blocks(&self) -> BTreeSet<BlockKey> {
        match self {
            Self::Model(model) => model.bad_blocks(),
            Self::Production(disk) => disk.bad_blocks(),
        }
    }

    /// Disarms all faults except write errors. The damage that has been done stays.
    pub fn disarm(&mut self) {
        match self {
            Self::Model(model) => model.disarm(),
            Self::Production(disk) => disk.disarm(),
        }
    }

    pub fn snapshot(&self) -> Snapshot {
        match self {
            Self::Model(model) => Snapshot::Model(model.clone()),
            Self::Production(disk) => {
                Snapshot::Production(disk.snapshot(), disk.saved_state.clone())
            }
        }
    }

    /// Replaces the disk's content. The store must be closed.
    pub fn restore(&mut self, snapshot: Snapshot) {
        match (self, snapshot) {
            (Self::Model(model), Snapshot::Model(old)) => *model = old,
            (Self::Production(disk), Snapshot::Production(medium, saved)) => {
                disk.restore(medium);
                disk.saved_state = saved;
            }
            _ => unreachable!("the snapshot is of another kind of store"),
        }
    }

    pub fn submit(&mut self, token: u64, op: StoreOp) {
        match self {
            Self::Model(model) => model.submit(token, op),
            Self::Production(disk) => disk.submit(token, op),
        }
    }

    pub fn is_idle(&self) -> bool {
        match self {
            Self::Model(model) => model.is_idle(),
            Self::Production(disk) => disk.is_idle(),
        }
    }

    /// Completes up to `count` operations (model) or disk commands (production store), and returns
    /// the token and result of each operation that finished.
    pub fn commit(
        &mut self,
        count: usize,
        now_ms: u64,
        rng: &mut SeededRng,
    ) -> Vec<(u64, Result<StoreReply, StoreError>)> {
        match self {
            Self::Model(model) => model.commit(count, rng),
            Self::Production(disk) => disk.commit(count, now_ms, rng),
        }
    }

    /// Simulates a power failure: writes that are not durable yet may be lost.
    pub fn crash(&mut self, rng: &mut SeededRng) {
        match self {
            Self::Model(model) => model.crash(rng),
            Self::Production(disk) => disk.crash(rng),
        }
    }

    /// Erases the disk, including its superblock.
    pub fn wipe(&mut self) {
        self.set_saved_state(None);
        match self {
            Self::Model(model) => model.wipe(),
            Self::Production(disk) => disk.restore(Medium::default()),
        }
    }

    /// Formats a new store for the disk. Its log starts beyond the old store's position, `beyond`.
    pub fn format(&mut self, id: DiskId, beyond: u64) {
        self.set_saved_state(None);
        match self {
            Self::Model(model) => model.format(id, beyond),
            Self::Production(disk) => disk.format(id, beyond),
        }
    }

    pub fn saved_state(&self) -> SavedCopy {
        match self {
            Self::Model(model) => model.saved_state.clone(),
            Self::Production(disk) => disk.saved_state.clone(),
        }
    }

    pub fn set_saved_state(&mut self, state: SavedCopy) {
        match self {
            Self::Model(model) => model.saved_state = state,
            Self::Production(disk) => disk.saved_state = state,
        }
    }

    pub fn free_blocks(&self) -> u32 {
        match self {
            Self::Model(model) => model.free_blocks(),
            Self::Production(disk) => disk.free_blocks(),
        }
    }

    /// Returns the durable state of the model, or `None` for the production store.
    pub fn durable(&self) -> Option<&Image> {
        match self {
            Self::Model(model) => Some(model.durable()),
            Self::Production(_) => None,
        }
    }

    /// Describes space that the idle store holds without needing it, if there is any.
    pub fn find_leak(&mut self) -> Option<String> {
        match self {
            Self::Model(model) => model.find_leak(),
            Self::Production(disk) => disk.find_leak(),
        }
    }

    /// Returns the newest stamp among the blocks of `pg` that `open` found.
    pub fn newest_stamp(&self, pg: PgId) -> PgEpoch {
        match self {
            Self::Model(model) => model.durable().newest_stamp(pg),
            Self::Production(disk) => disk.newest_stamp(pg),
        }
    }

    /// Returns the volumes for which the store has a head epoch, a watermark or a newest version.
    pub fn volumes(&self) -> BTreeSet<VolumeId> {
        match self {
            Self::Model(model) => model.durable().volumes(),
            Self::Production(disk) => disk.volumes(),
        }
    }

    /// Reads one block synchronously, for the final checks.
    pub fn read_block(
        &mut self,
        pg: PgId,
        layer: LayerId,
        block: u64,
    ) -> Result<BlockState, StoreError> {
        match self {
            Self::Model(model) => model.read_block(pg, layer, block),
            Self::Production(disk) => disk.read_block(pg, layer, block),
        }
    }

    /// Returns whether the store has a write of the volume above its watermark in the PG.
    pub fn has_unsettled_writes(&self, pg: PgId, volume: VolumeId) -> bool {
        let marks = match self {
            Self::Model(model) => model.durable().marks.get(&(pg, volume)).copied(),
            Self::Production(disk) => disk.marks(pg, volume),
        };
        marks.is_some_and(|(watermark, newest)| newest > watermark)
    }
}
