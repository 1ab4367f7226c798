//! The member, which sits in front of one store. It refuses requests with stale epochs, turns the
//! others into store operations, and replies once those are durable. As a joiner, it also resyncs
//! its store from another member.
//!
//! The caller creates a [`Member`], passes every event to [`Member::handle`], and executes the
//! outputs in order. That matters most for store operations, whose order is the order of
//! durability. Before each `Store` event, the caller updates [`Member::set_free_blocks`].
//!
//! Epochs advance in memory as soon as the operation that raises them is submitted. Later requests
//! are checked against them immediately, and cannot become durable before them (rule 5).
//!
//! - `write`, `read`, `install` and `layers` serve heads, and `job` handles the store's results.
//! - `views` starts a resync, `resync` holds its state, and `join` and `copy` run it. `source`
//!   serves the other side.
//! - `verify` compares each replica with the others after a start.
//! - `chain` serves reads through several layers, for heads and snapshot readers.
//! - `shards` adds what erasure-coded PGs need: pending writes, and decoding.
//! - `repair` restores corrupt blocks from other replicas, and `audit` compares chunks with them.

mod api;
mod audit;
mod chain;
mod copy;
mod deleted_layers;
mod history;
mod install;
mod job;
mod join;
mod layers;
mod read;
mod refused;
mod repair;
mod resync;
mod shards;
mod source;
mod verify;
mod views;
mod write;

use std::collections::BTreeMap;

use shoal_types::{
    DiskId, HeadEpoch, LayerId, MapEpoch, PgEpoch, PgId, PgView, Refusal, Reply, Request, StoreOp,
    Version, VolumeId, mutant,
};

pub use api::{
    ApprovedRead, AuditOutcome, JoinFailure, JoinPhase, JoinProgress, MemberConfig, MemberEvent,
    MemberOutput, ReadLayers, Recovered, RepairOutcome, ReplyTo, ResyncNeeded,
};
pub use audit::AUDIT_BLOCKS;
pub use verify::COMPARISON_RETRY_US;

pub use chain::{ChainTable, VolumeChains};

use crate::common::{FastMap, FastSet, Key, Slab};
use audit::{Audit, ChunkAt};
use chain::{ChainEpochs, ChainRead};
use deleted_layers::DeletedLayers;
use history::History;
use job::Job;
use refused::RefusedVersions;
use repair::{BlockAt, Repair};
use resync::{RemoteCall, Resync};
use shards::{Gather, PgShards};
use source::PAGE_CHUNKS;
use verify::{Comparison, Trust};

/// The state machine that enforces the replication protocol for one store.
#[derive(Clone, Debug)]
pub struct Member {
    config: MemberConfig,
    fenced: bool,
    /// The PGs that the store may serve even without `admit_all_pgs`. Any PG with a durable epoch
    /// qualifies, because only an admitted store can have made one durable (rule 30).
    admitted: FastSet<PgId>,
    /// The PGs in which the cluster record marks this store's data as invalid, because it is an old
    /// image or lost the tail of its log. They are refused regardless of any durable epoch.
    unfit_pgs: FastSet<PgId>,
    heads: FastMap<VolumeId, HeadEpoch>,
    pgs: FastMap<PgId, PgState>,
    marks: FastMap<(PgId, VolumeId), Marks>,
    /// The PGs in which the disk may have lost the last writes that it acknowledged before this
    /// start. See `fetch_recent`.
    reopened: FastSet<PgId>,
    /// The writes that were refused for lack of space and may arrive again.
    refused: FastMap<(PgId, VolumeId), RefusedVersions>,
    layers: FastMap<LayerId, VolumeId>,
    deleted_layers: DeletedLayers,
    comparisons: BTreeMap<PgId, Comparison>,
    chain_epochs: ChainEpochs,
    chain_reads: Slab<ChainRead>,
    resyncs: FastMap<PgId, Resync>,
    /// The erasure-coded PGs of which the member has had a view.
    shards: FastMap<PgId, PgShards>,
    gathers: Slab<Gather>,
    /// The number of parity checks in progress.
    parity_checks: usize,
    repairs: FastMap<BlockAt, Repair>,
    audits: Slab<Audit>,
    jobs: Slab<Job>,
    remote_calls: Slab<RemoteCall>,
    disconnected: FastSet<DiskId>,
    free_blocks: u32,
    map_epoch: MapEpoch,
    /// The remaining space is left to clients and to the replicas that the store already holds.
    is_nearly_full: bool,
    out: Vec<MemberOutput>,
}

#[derive(Clone, Debug, Default)]
struct PgState {
    /// The newest PG epoch in any accepted request. Older requests are refused.
    seen: PgEpoch,
    /// The value of `seen` at startup. A resync of this epoch or an older one may have run before
    /// the restart.
    seen_at_start: PgEpoch,
    view: Option<PgView>,
    /// The number of failed resyncs. It rotates the choice of the source.
    failures: u32,
    history: History,
    trust: Trust,
}

/// The watermark and the newest version of one volume in one PG.
#[derive(Clone, Copy, Debug, Default)]
struct Marks {
    watermark: Version,
    newest: Version,
}

impl Marks {
    /// Returns the highest version that the replica has stored or knows to be complete.
    fn latest(&self) -> Version {
        self.newest.max(self.watermark)
    }
}

impl Member {
    /// Creates a member from the state that its store recovered at startup.
    pub fn new(config: MemberConfig, recovered: Recovered) -> Self {
        let pg = |(pg, seen)| (pg, PgState { seen, seen_at_start: seen, ..PgState::default() });
        let mark = |(volume, pg, watermark, newest)| ((pg, volume), Marks { watermark, newest });
        let mut member = Self {
            config,
            fenced: false,
            admitted: recovered.pgs.iter().map(|(pg, _)| *pg).collect(),
            unfit_pgs: recovered.unfit_pgs.into_iter().collect(),
            heads: recovered.heads.into_iter().collect(),
            pgs: recovered.pgs.into_iter().map(pg).collect(),
            reopened: recovered.watermarks.iter().map(|(_, pg, ..)| *pg).collect(),
            marks: recovered.watermarks.into_iter().map(mark).collect(),
            refused: FastMap::default(),
            layers: recovered.layers.into_iter().map(|(volume, layer)| (layer, volume)).collect(),
            deleted_layers: DeletedLayers::new(recovered.deleted_layers),
            comparisons: BTreeMap::new(),
            resyncs: FastMap::default(),
            shards: FastMap::default(),
            gathers: Slab::default(),
            parity_checks: 0,
            repairs: FastMap::default(),
            audits: Slab::default(),
            chain_epochs: ChainEpochs::default(),
            chain_reads: Slab::default(),
            jobs: Slab::default(),
            remote_calls: Slab::default(),
            disconnected: FastSet::default(),
            free_blocks: 0,
            is_nearly_full: false,
            map_epoch: MapEpoch::ZERO,
            out: Vec::new(),
        };
        member.load_histories();
        member
    }

    /// Processes one event, and appends the resulting outputs to `outputs`.
    ///
    /// # Panics
    /// If a [`MemberEvent::Store`] has an unknown token, or a reply that does not match its
    /// operation.
    pub fn handle(&mut self, event: MemberEvent, outputs: &mut Vec<MemberOutput>) {
        match event {
            MemberEvent::Request { to, request } => self.on_request(to, request),
            MemberEvent::Store { token, result } => self.on_store(token, result),
            MemberEvent::View(view) => self.on_view(view),
            MemberEvent::RemoteReply { disk, request_id, reply } => {
                self.on_remote_reply(disk, request_id, reply);
            }
            MemberEvent::Disconnected { disk } => self.on_disconnected(disk),
            MemberEvent::Connected { disk } => self.on_connected(disk),
            MemberEvent::Chains(chains) => self.chain_epochs.update(chains),
            MemberEvent::DeleteLayer { volume, layer } => self.on_delete_layer(volume, layer),
            MemberEvent::RemovedFromPg { pg, epoch } => self.on_removed_from_pg(pg, epoch),
            MemberEvent::ForgetLayer { layer } => self.on_forget_layer(layer),
            MemberEvent::ResetLayer { layer } => self.on_reset_layer(layer),
            MemberEvent::ForgetVolume { volume } => self.on_forget_volume(volume),
            MemberEvent::Repair { pg, layer, block } => {
                self.start_repair(BlockAt { pg, layer, block }, None);
            }
            MemberEvent::Audit { pg, layer, block } => {
                self.start_audit(ChunkAt { pg, layer, block })
            }
            MemberEvent::Admit { pg, epoch } => self.admit(pg, epoch),
            MemberEvent::RetryComparisons => self.retry_comparisons(),
            MemberEvent::MarkUnfit { pg } => {
                self.unfit_pgs.insert(pg);
            }
            MemberEvent::StoreFenced => self.fenced = true,
        }
        outputs.append(&mut self.out);
    }

    /// Sets the number of blocks that the store can still admit within its soft limit. Every write
    /// acknowledgement reports it to the head.
    pub fn set_free_blocks(&mut self, free_blocks: u32) {
        self.free_blocks = free_blocks;
    }

    /// Sets whether the store is too full for new replicas, whose joins then fail with `NoSpace`.
    pub fn set_nearly_full(&mut self, is_nearly_full: bool) {
        self.is_nearly_full = is_nearly_full;
    }

    /// Sets the topology map epoch that the member returns in reply to a ping.
    pub fn set_map_epoch(&mut self, map_epoch: MapEpoch) {
        self.map_epoch = map_epoch;
    }

    /// Returns the installed head epoch of a volume, which may not be durable yet.
    fn head_epoch(&self, volume: VolumeId) -> HeadEpoch {
        self.heads.get(&volume).copied().unwrap_or(HeadEpoch::ZERO)
    }

    /// Returns the newest epoch seen in a PG, which may not be durable yet.
    fn pg_epoch(&self, pg: PgId) -> PgEpoch {
        self.pgs.get(&pg).map_or(PgEpoch::ZERO, |p| p.seen)
    }

    /// Returns the progress of all resyncs into this store, sorted by PG.
    pub fn progress(&self) -> Vec<JoinProgress> {
        let mut all: Vec<JoinProgress> = self.resyncs.values().map(Resync::progress).collect();
        all.sort_by_key(|p| p.pg);
        all
    }

    /// Returns the number of bytes that resyncs into this store have requested and not yet stored.
    pub fn copying_bytes(&self) -> u64 {
        self.resyncs.values().filter(|s| !s.failed).map(|s| s.in_flight_bytes).sum()
    }

    fn on_request(&mut self, to: ReplyTo, request: Request) {
        match request {
            Request::Write(write) => self.on_write(to, write),
            Request::WriteShard(write) => self.on_write_shard(to, write),
            Request::ReadShards { pg, join_at, layer, row: block, rows: blocks } => {
                self.on_read_shards(to, join_at, read::Run { pg, layer, block, blocks });
            }
            Request::Read { volume, pg, layer, block, blocks, head_epoch, pg_epoch } => {
                let run = read::Run { pg, layer, block, blocks };
                self.on_read(to, volume, run, head_epoch, pg_epoch);
            }
            Request::Chain(request) => self.on_chain_request(to, request),
            Request::Extents {
                volume,
                pg,
                layer,
                blocks_per_extent,
                head_epoch,
                pg_epoch,
                after,
            } => {
                let within = read::Extents { layer, blocks_per_extent };
                self.on_extents(to, (volume, pg), within, (head_epoch, pg_epoch), after);
            }
            Request::Install { volume, pg, head_epoch, pg_epoch, role, after } => {
                let round = install::Round { volume, pg, head_epoch, pg_epoch, role, after };
                self.on_install(to, round);
            }
            Request::ReadEntry { volume, pg, head_epoch, entry } => {
                self.on_read_entry(to, volume, pg, head_epoch, entry);
            }
            Request::Confirm { volume, head_epoch, pgs } => {
                self.on_confirm(to, volume, head_epoch, &pgs);
            }
            Request::Settle { volume, head_epoch, pgs } => {
                self.on_settle(to, volume, head_epoch, pgs);
            }
            Request::JoinOpen { pg, join_at, joiner, after } => {
                self.on_join_open(to, pg, join_at, joiner, after);
            }
            Request::CopyList { pg, join_at, since, after } => {
                let list = StoreOp::Changed { pg, since, after, limit: PAGE_CHUNKS };
                self.on_copy_list(to, (pg, join_at), after, list);
            }
            Request::CopyRecent { pg, join_at, until, above, after } => {
                let list = StoreOp::Recent { pg, until, above, after, limit: PAGE_CHUNKS };
                self.on_copy_list(to, (pg, join_at), after, list);
            }
            Request::CopyRead { pg, join_at, layer, block, blocks } => {
                let run = read::Run { pg, layer, block, blocks };
                self.on_copy_read(to, join_at, run);
            }
            Request::OpenLayer { volume, layer, head_epoch } => {
                self.on_open_layer(to, volume, layer, head_epoch);
            }
            Request::Compare { pg, pg_epoch, after } => self.on_compare(to, pg, pg_epoch, after),
            Request::Digest { pg, layer, block, from, digest } => {
                self.on_digest(to, ChunkAt { pg, layer, block }, from, digest)
            }
            Request::Ping => self.reply(to, Reply::Pong { map_epoch: self.map_epoch }),
        }
    }

    fn reply(&mut self, to: ReplyTo, reply: Reply) {
        self.out.push(MemberOutput::Reply { to, reply });
    }

    fn refuse(&mut self, to: ReplyTo, refusal: Refusal) {
        self.reply(to, Reply::Refused(refusal));
    }

    fn submit(&mut self, job: Job, op: StoreOp) -> Key {
        let key = self.jobs.insert(job);
        self.out.push(MemberOutput::Store { token: key.0, op });
        key
    }

    /// Checks that the store may take part in this PG at all (rules 30, 34).
    fn check_fit(&self, pg: PgId) -> Result<(), Refusal> {
        if self.fenced {
            return Err(Refusal::Fenced);
        }
        let is_admitted = self.config.admit_all_pgs || self.admitted.contains(&pg);
        mutant!(ReformattedStoreAdmitted => let is_admitted = true);
        let is_loaded = self.shards.get(&pg).is_none_or(PgShards::is_loaded);
        let is_fit =
            is_admitted && is_loaded && !self.unfit_pgs.contains(&pg) && self.is_verified(pg);
        if is_fit { Ok(()) } else { Err(Refusal::Unfit) }
    }

    /// Refuses a head that is older than the installed one (rule 4).
    fn check_head(&self, volume: VolumeId, head_epoch: HeadEpoch) -> Result<(), Refusal> {
        let installed = self.head_epoch(volume);
        mutant!(StaleHeadAccepted => return Ok(()));
        if head_epoch < installed { Err(Refusal::StaleHead { installed }) } else { Ok(()) }
    }

    /// Refuses a PG epoch that is older than the newest one seen (rule 4).
    fn check_pg(&self, pg: PgId, pg_epoch: PgEpoch) -> Result<(), Refusal> {
        let seen = self.pg_epoch(pg);
        mutant!(StalePgAccepted => return Ok(()));
        if pg_epoch < seen { Err(Refusal::StalePg { seen }) } else { Ok(()) }
    }

    fn raise_head(&mut self, volume: VolumeId, head_epoch: HeadEpoch) {
        let installed = self.heads.entry(volume).or_default();
        *installed = (*installed).max(head_epoch);
    }

    fn raise_pg(&mut self, pg: PgId, pg_epoch: PgEpoch) {
        let state = self.pgs.entry(pg).or_default();
        state.seen = state.seen.max(pg_epoch);
    }
}
