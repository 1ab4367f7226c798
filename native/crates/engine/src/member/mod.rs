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
//! [`Member`] only routes each event to the part that owns it:
//!
//! - `write`, `read` and `control` serve heads.
//! - `resync` copies a replica into this store, and serves the joiners of other stores.
//! - `splits` divides the replicas when their PGs split.
//! - `integrity` verifies replicas after a start, compares them for a scrub, and repairs blocks.
//!
//! Those parts do not call each other, except that a write registers with the resync that it
//! belongs to. They build on these:
//!
//! - `state` holds the epochs, marks and layers of the store, and checks requests against them.
//!   An erasure-coded replica also has its pending writes there.
//! - `live_writes` tracks the writes that heads send during a resync.
//! - `gather` reads the same rows from several members, for a resync, a repair or a parity check.
//! - `outbox` collects the outputs, and keeps a `job` for each one that has a result.

mod api;
mod blocks;
mod control;
mod gather;
mod install_batches;
mod integrity;
mod job;
mod live_writes;
mod outbox;
mod read;
mod resync;
mod splits;
mod state;
mod write;

use std::collections::BTreeSet;

use shoal_types::erasure::ShardWrite;
use shoal_types::message::{PgInstall, WriteRequest};
use shoal_types::{
    DiskId, LayerId, PgEpoch, PgId, PgView, PolicyId, Refusal, Reply, Request, StoreError, StoreOp,
    StoreReply, VolumeId, mutant,
};

pub use api::{
    ApprovedRead, AuditOutcome, DisputedChunk, JoinFailure, JoinPhase, JoinProgress, MemberConfig,
    MemberEvent, MemberOutput, ReadLayers, Recovered, RepairOutcome, ReplyTo, ResyncNeeded,
};
pub use integrity::{AUDIT_BLOCKS, COMPARISON_RETRY_US};
pub use state::{ChainTable, VolumeChains};

use crate::common::Key;
use blocks::{BlockAt, ChunkAt, Run, VersionedBlocks};
use control::{EntryRead, Round};
use gather::{Gather, Goal};
use integrity::{Audits, Comparisons, DigestRead, ParityCheck, Repairs};
use job::{CallPurpose, Job, RequestStep, StoreResult, refusal_of};
use outbox::Outbox;
use read::ShardRead;
use read::{BlockRead, ChainReads, ExtentList, ReadAccess};
use resync::source::{self, CopyRead, JoinOpen};
use resync::{JoinId, JoinStep, Resyncs};
use splits::{Phase, Splits};
use state::shards::LoadStep;
use state::{Replicas, Volumes};
use write::WritePath;

/// The state machine that enforces the replication protocol for one store.
#[derive(Clone, Debug)]
pub struct Member {
    replicas: Replicas,
    volumes: Volumes,
    writes: WritePath,
    chain_reads: ChainReads,
    resyncs: Resyncs,
    comparisons: Comparisons,
    repairs: Repairs,
    audits: Audits,
    splits: Splits,
    outbox: Outbox,
}

impl Member {
    /// Creates a member from the state that its store recovered at startup.
    pub fn new(config: MemberConfig, recovered: Recovered) -> Self {
        Self {
            replicas: Replicas::new(&config, &recovered),
            volumes: Volumes::new(recovered),
            writes: WritePath::default(),
            chain_reads: ChainReads::default(),
            resyncs: Resyncs::new(config),
            comparisons: Comparisons::default(),
            repairs: Repairs::default(),
            audits: Audits::default(),
            splits: Splits::default(),
            outbox: Outbox::default(),
        }
    }

    /// Processes one event, and appends the resulting outputs to `outputs`.
    ///
    /// # Panics
    /// If a [`MemberEvent::Store`] has an unknown token, or a reply that does not match its
    /// operation.
    pub fn handle(&mut self, event: MemberEvent, outputs: &mut Vec<MemberOutput>) {
        if self.splits.holds(&event) {
            self.splits.hold(event);
        } else {
            self.dispatch(event);
            self.continue_split();
        }
        self.outbox.drain_into(outputs);
    }

    fn dispatch(&mut self, event: MemberEvent) {
        let Self { replicas, volumes, outbox, .. } = self;
        match event {
            MemberEvent::Request { to, request } => self.on_request(to, request),
            MemberEvent::Store { token, result } => self.on_store(Key(token), result),
            MemberEvent::View(view) => self.on_view(view),
            MemberEvent::Split(mapping) => self.splits.begin(mapping),
            MemberEvent::RemoteReply { disk, request_id, reply } => {
                self.on_remote_reply(disk, Key(request_id), reply);
            }
            MemberEvent::Disconnected { disk } => self.on_disconnected(disk),
            MemberEvent::Connected { disk } => outbox.on_connected(disk),
            MemberEvent::DistantDisks(disks) => self.resyncs.set_distant(disks),
            MemberEvent::Chains(chains) => volumes.chain_epochs_mut().update(chains),
            MemberEvent::DeleteLayer { volume, layer } => self.on_delete_layer(volume, layer),
            MemberEvent::EmptyPg { pg, epoch } => self.on_empty_pg(pg, epoch),
            MemberEvent::RemovedFromPg { pg, epoch } => self.on_removed_from_pg(pg, epoch),
            MemberEvent::ForgetLayer { layer } => volumes.forget_layer(layer, replicas, outbox),
            MemberEvent::ForgetVolume { volume } => volumes.forget_volume(volume, replicas, outbox),
            // A scrub may have listed the block before a split.
            MemberEvent::Repair { pg, layer, block }
                if self.splits.is_misplaced(pg, layer, block, volumes) =>
            {
                let outcome = RepairOutcome::Postponed;
                outbox.emit(MemberOutput::RepairEnded { pg, layer, block, outcome });
            }
            MemberEvent::Audit { pg, layer, block }
                if self.splits.is_misplaced(pg, layer, block, volumes) => {}
            MemberEvent::Repair { pg, layer, block } => {
                self.repairs.start(BlockAt { pg, layer, block }, None, replicas, volumes, outbox);
            }
            MemberEvent::Audit { pg, layer, block } => {
                self.audits.start(ChunkAt { pg, layer, block }, replicas, volumes, outbox);
            }
            MemberEvent::Disputes(listed) => self.audits.disputes.set_listed(listed),
            MemberEvent::Admit { pg, epoch } => self.on_admit(pg, epoch),
            MemberEvent::RetryComparisons => {
                self.comparisons.retry(replicas, outbox);
                self.audits.retry(replicas, volumes, outbox);
            }
            MemberEvent::MarkUnfit { pg } => replicas.entry(pg).mark_unfit(),
            MemberEvent::StoreFenced => replicas.fence(),
        }
    }

    /// Sets the number of blocks that the store can still admit within its soft limit. Every write
    /// acknowledgement reports it to the head.
    pub fn set_free_blocks(&mut self, free_blocks: u32) {
        self.writes.set_free_blocks(free_blocks);
    }

    /// Sets whether the store is too full for new replicas, whose joins then fail with `NoSpace`.
    pub fn set_nearly_full(&mut self, is_nearly_full: bool) {
        self.resyncs.set_nearly_full(is_nearly_full);
    }

    /// Returns what the store has to read for a head's request, if this member would answer it with
    /// exactly those blocks. The caller may then read them without passing the request to the member.
    ///
    /// Returns `None` for other requests, for reads that would be refused, for rows that have a
    /// pending shard, and while any block is disputed.
    pub fn approve_read<'a>(&self, request: &'a Request) -> Option<ApprovedRead<'a>> {
        if self.splits.running().is_some() || !self.audits.disputes.is_empty() {
            return None;
        }
        self.splits.check(request, &self.replicas, &self.volumes).ok()?;
        read::approve(request, &self.replicas, &self.volumes)
    }

    /// Returns the progress of all resyncs into this store, sorted by PG.
    pub fn progress(&self) -> Vec<JoinProgress> {
        self.resyncs.progress()
    }

    /// Returns the volumes that have a head epoch or an open layer here.
    pub fn contents(&self) -> BTreeSet<VolumeId> {
        let with_head = self.volumes.heads().map(|(volume, _)| volume);
        with_head.chain(self.volumes.layers().map(|(volume, _)| volume)).collect()
    }

    /// Returns the number of bytes that resyncs into this store have requested and not yet stored.
    pub fn copying_bytes(&self) -> u64 {
        self.resyncs.copying_bytes()
    }

    /// Returns whether any replica is being compared, or any chunk is suspected or disputed. The
    /// caller must then send [`MemberEvent::RetryComparisons`] periodically.
    pub fn is_comparing(&self) -> bool {
        !self.comparisons.is_empty() || self.has_suspicions() || !self.audits.disputes.is_empty()
    }

    /// Returns whether a scrub has found a difference that no check has settled yet (rule 62).
    pub fn has_suspicions(&self) -> bool {
        !self.audits.suspicions.is_empty()
    }

    /// Returns whether an in-sync replica may still be unverified (rule 57). That is unknown until the
    /// first views have arrived.
    pub fn is_unverified(&self) -> bool {
        self.replicas.has_unverified()
    }

    /// Returns the disks whose answer a comparison is waiting for.
    pub fn awaited_disks(&self) -> BTreeSet<DiskId> {
        self.comparisons.awaited_disks()
    }

    /// Returns whether another [`MemberEvent::Repair`] would start now rather than be postponed.
    pub fn can_repair(&self) -> bool {
        self.repairs.has_capacity()
    }

    /// Returns whether any repair is in progress.
    pub fn is_repairing(&self) -> bool {
        !self.repairs.is_empty()
    }

    /// Returns whether another [`MemberEvent::Audit`] would start now rather than be skipped.
    pub fn can_audit(&self) -> bool {
        self.audits.has_capacity()
    }

    /// Returns whether any audit is in progress.
    pub fn is_auditing(&self) -> bool {
        !self.audits.is_empty()
    }
}

/// The handling of requests from heads and from other members.
impl Member {
    fn on_request(&mut self, to: ReplyTo, request: Request) {
        if let Err(refusal) = self.serve(to, request) {
            self.outbox.refuse(to, refusal);
        }
    }

    fn serve(&mut self, to: ReplyTo, request: Request) -> Result<(), Refusal> {
        let Self { replicas, volumes, outbox, .. } = self;
        self.splits.check(&request, replicas, volumes)?;
        match request {
            Request::Write(write) if write::is_lost(&write) => write::read_own(to, write, outbox),
            Request::Write(write) => self.write(to, write)?,
            Request::WriteShard(write) => {
                let live = self.resyncs.live_writes(write.pg);
                let ShardWrite { pg, layer, row: block, rows: blocks, version, .. } = write;
                let has_shard = write.body.is_some();
                self.writes.write_shard(to, write, live, replicas, volumes, outbox)?;
                if has_shard {
                    self.audits.disputes.on_write(Run { pg, layer, block, blocks }, version);
                }
            }
            Request::Read { volume, pg, layer, block, blocks, head_epoch, pg_epoch } => {
                let access = ReadAccess { volume, pg, layer, head_epoch, pg_epoch };
                access.check_undisputed(block, blocks, &self.audits.disputes, replicas, volumes)?;
                BlockRead::start(to, access, block, blocks, replicas, volumes, outbox)?;
            }
            Request::Extents {
                volume,
                pg,
                layer,
                blocks_per_extent,
                head_epoch,
                pg_epoch,
                after,
            } => {
                let access = ReadAccess { volume, pg, layer, head_epoch, pg_epoch };
                ExtentList::start(to, access, blocks_per_extent, after, replicas, volumes, outbox)?;
            }
            Request::Chain(request) => ChainReads::start(to, request, replicas, volumes, outbox)?,
            Request::Install { volume, pg, head_epoch, pg_epoch, role, after } => {
                let round = Round { volume, pg, head_epoch, pg_epoch, role, after };
                round.install(to, replicas, volumes, outbox)?;
            }
            Request::InstallPgs { volume, head_epoch, pgs } => {
                for (part, install) in outbox.open_batch(to, &pgs).into_iter().zip(pgs) {
                    let (PgInstall { pg, pg_epoch, role, .. }, after) = (install, None);
                    let single = Request::Install { volume, pg, head_epoch, pg_epoch, role, after };
                    self.on_request(part, single);
                }
            }
            Request::ReadEntry { volume, pg, head_epoch, entry } => {
                EntryRead { pg, entry }.start(to, volume, head_epoch, replicas, volumes, outbox)?;
            }
            Request::Confirm { volume, head_epoch, pgs } => {
                control::confirm(to, volume, head_epoch, &pgs, replicas, volumes, outbox)?;
            }
            Request::Settle { volume, head_epoch, pgs } => {
                control::settle(to, volume, head_epoch, &pgs, replicas, volumes, outbox)?;
            }
            Request::OpenLayer { volume, layer, head_epoch } => {
                volumes.open_layer(to, volume, layer, head_epoch, replicas, outbox)?;
            }
            Request::JoinOpen { .. }
            | Request::CopyList { .. }
            | Request::CopyRecent { .. }
            | Request::CopyRead { .. }
            | Request::ReadShards { .. }
            | Request::Compare { .. }
            | Request::Digest { .. } => self.serve_member(to, request)?,
        }
        Ok(())
    }

    fn serve_member(&mut self, to: ReplyTo, request: Request) -> Result<(), Refusal> {
        let Self { replicas, volumes, outbox, .. } = self;
        match request {
            Request::JoinOpen { pg, join_at, joiner, after } => {
                JoinOpen { pg, after }.start(to, join_at, joiner, replicas, outbox)
            }
            Request::CopyList { pg, join_at, since, after } => {
                let list = StoreOp::Changed { pg, since, after, limit: source::PAGE_CHUNKS };
                source::list(to, JoinId { pg, join_at }, after, list, replicas, outbox)
            }
            Request::CopyRecent { pg, join_at, until, above, after } => {
                let list = StoreOp::Recent { pg, until, above, after, limit: source::PAGE_CHUNKS };
                source::list(to, JoinId { pg, join_at }, after, list, replicas, outbox)
            }
            Request::CopyRead { pg, join_at, layer, block, blocks } => {
                let run = Run { pg, layer, block, blocks };
                CopyRead::start(to, join_at, run, replicas, volumes, outbox)
            }
            Request::ReadShards { pg, join_at, layer, row, rows } => {
                let run = Run { pg, layer, block: row, blocks: rows };
                ShardRead::start(to, join_at, run, replicas, volumes, outbox)
            }
            Request::Compare { pg, pg_epoch, after } => {
                self.comparisons.answer(to, pg, pg_epoch, after, replicas, volumes, outbox)
            }
            Request::Digest { pg, layer, block, from, digest } => {
                let read = DigestRead { at: ChunkAt { pg, layer, block }, from, theirs: digest };
                read.start(to, replicas, volumes, outbox)
            }
            _ => unreachable!("only heads send {request:?}"),
        }
    }

    fn write(&mut self, to: ReplyTo, write: WriteRequest) -> Result<(), Refusal> {
        let Self { replicas, volumes, outbox, .. } = self;
        let live = self.resyncs.live_writes(write.pg);
        let version = write.version;
        if let Some(written) = self.writes.write(to, write, live, replicas, volumes, outbox)? {
            self.audits.disputes.on_write(written, version);
            self.audits.cancel_overlapping(written, outbox);
            self.repairs.on_write(written);
        }
        Ok(())
    }

    /// Serves a write that declares a block lost, now that the local block `own` has been read.
    fn write_lost(
        &mut self,
        to: ReplyTo,
        write: WriteRequest,
        own: VersionedBlocks,
    ) -> Result<(), Refusal> {
        let at = BlockAt { pg: write.pg, layer: write.layer, block: write.block };
        let replaced = self.repairs.fallbacks().replaced_by(&write, &own, self.replicas.get(at.pg));
        self.write(to, write::keep_own_data(write, own))?;
        if let Some(replaced) = replaced {
            self.repairs.fallbacks().remember(at, replaced);
        }
        Ok(())
    }
}

/// The handling of the results of store operations.
impl Member {
    fn on_store(&mut self, key: Key, result: StoreResult) {
        let Self { replicas, volumes, outbox, .. } = self;
        let job = outbox.take_job(key);
        if matches!(result, Err(StoreError::Fenced)) && !replicas.is_fenced() {
            replicas.fence();
            outbox.emit(MemberOutput::StoreLost { error: StoreError::Fenced });
        }
        if let Some(at) = job.block_to_repair(&result) {
            match job {
                Job::Request { to, step } if step.waits_for_repair() => {
                    return self.repairs.start(at, Some((to, step)), replicas, volumes, outbox);
                }
                _ => self.repairs.start(at, None, replicas, volumes, outbox),
            }
        }
        match job {
            Job::Write(write) => {
                let pg = write.pg();
                self.resyncs.check_live_write(pg, &result, outbox);
                self.writes.on_written(write, result, replicas, outbox);
                self.resyncs.on_live_write_done(pg, key, replicas, volumes, outbox);
            }
            Job::Stage(stage) => {
                let pg = stage.write.pg;
                self.resyncs.check_live_write(pg, &result, outbox);
                let live = self.resyncs.live_writes(pg);
                self.writes.on_staged(stage, result, live, replicas.entry(pg), outbox);
                self.resyncs.on_live_write_done(pg, key, replicas, volumes, outbox);
            }
            // A commit fails only with its layer or with the whole store.
            Job::Commit { pg, volume, id } => {
                let (shards, _) = replicas.entry(pg).shards_mut();
                shards.on_committed(volume, id);
                self.resyncs.on_live_write_done(pg, key, replicas, volumes, outbox);
            }
            Job::Request { to, step } => self.on_request_step(to, step, result),
            Job::ChainRun(run) => {
                self.chain_reads.on_run_read(run, result, replicas, volumes, outbox)
            }
            Job::Load { pg, step } => self.on_load_step(pg, step, result),
            Job::Join { id, step } => self.on_join_step(id, step, result),
            Job::Repair(offer) => self.repairs.on_offer_result(offer, result, replicas, outbox),
            Job::Fallback(at) => {
                self.repairs.on_described(at, result, replicas.get(at.pg), volumes, outbox)
            }
            Job::Audit(audit) => self.audits.on_store(audit, result, replicas.disk(), outbox),
            Job::CheckParity(check) => {
                let outdated =
                    self.audits.on_parity_read(*check, result, replicas, volumes, outbox);
                outdated.into_iter().for_each(|pg| self.on_lost_writes(pg));
            }
            Job::DeleteLayer { layer } if result.is_ok() => {
                outbox.emit(MemberOutput::LayerDeleted { layer });
            }
            Job::EmptyPg { pg, epoch } if result.is_ok() => {
                outbox.emit(MemberOutput::PgEmptied { pg, epoch });
            }
            Job::DeleteLayer { .. } | Job::EmptyPg { .. } | Job::Background => {}
        }
    }

    fn on_request_step(&mut self, to: ReplyTo, step: RequestStep, result: StoreResult) {
        let served = match (step, result) {
            (step, Ok(reply)) => self.continue_request(to, step, reply),
            (RequestStep::Read(read), Err(StoreError::BadBlock { block })) => {
                read.on_corrupt(to, block, &self.replicas, &mut self.outbox)
            }
            (RequestStep::OpenLayer(layer), Err(error)) => {
                self.volumes.on_open_failed(layer);
                Err(refusal_of(error))
            }
            (_, Err(error)) => Err(refusal_of(error)),
        };
        if let Err(refusal) = served {
            self.outbox.refuse(to, refusal);
        }
    }

    fn continue_request(
        &mut self,
        to: ReplyTo,
        step: RequestStep,
        reply: StoreReply,
    ) -> Result<(), Refusal> {
        use StoreReply::{Blocks, Changed, Done, Resolved, Unsettled, Versioned};
        let Self { replicas, volumes, outbox, .. } = self;
        match (step, reply) {
            (RequestStep::Reply(reply), Done) => outbox.reply(to, reply),
            (RequestStep::OpenLayer(_), Done) => outbox.reply(to, Reply::LayerOpened),
            (RequestStep::CheckOwnBlock(write), Versioned(own)) => {
                self.write_lost(to, *write, own)?;
            }
            (RequestStep::Read(read), Blocks(blocks)) => outbox.reply(to, read.reply(blocks)),
            (RequestStep::DescribeCorrupt(read), Versioned(metadata)) => {
                outbox.reply(to, read.describe(metadata, replicas)?);
            }
            (RequestStep::Extents(list), Changed { entries, more }) => {
                outbox.reply(to, list.reply(&entries, more));
            }
            (RequestStep::Chain(mut query), Resolved(mut found)) => {
                if let Some(op) = query.apply_pending(&mut found) {
                    outbox.submit_for(to, RequestStep::Chain(query), op);
                    return Ok(());
                }
                query.check_undisputed(&found, &self.audits.disputes, replicas)?;
                self.chain_reads.on_resolved(to, *query, found, replicas, volumes, outbox)?;
            }
            (RequestStep::Chain(query), Changed { entries, more }) => {
                outbox.reply(to, query.list_extents(&entries, more, replicas, volumes)?);
            }
            (RequestStep::Install(round), Done) => round.list(to, replicas, volumes, outbox)?,
            (RequestStep::ListUnsettled(round), Unsettled { entries, more }) => {
                outbox.reply(to, round.reply(entries, more, replicas, volumes)?);
            }
            (RequestStep::Entry(read), Versioned(blocks)) => outbox.reply(to, read.reply(blocks)?),
            (RequestStep::JoinOpen(open), Done) => outbox.reply(to, open.reply(replicas, volumes)),
            (RequestStep::CopyList { pending }, Changed { entries, more }) => {
                outbox.reply(to, Reply::CopyList { entries: [pending, entries].concat(), more });
            }
            (RequestStep::CopyRead(_), Versioned(found)) => {
                outbox.reply(to, CopyRead::reply(found))
            }
            (RequestStep::ReadShards(read), Versioned(found)) => {
                outbox.reply(to, read.reply(found, volumes)?)
            }
            (RequestStep::Digest(read), Versioned(own)) => {
                self.audits.on_digest_read(to, read, &own, replicas, volumes, outbox);
            }
            (step, reply) => panic!("unexpected store reply to {step:?}: {reply:?}"),
        }
        Ok(())
    }

    /// Handles the result of one store operation that loads a PG's uncommitted erasure-coded shards
    /// after a start. A resync of the PG waits for the last of those operations.
    fn on_load_step(&mut self, pg: PgId, step: LoadStep, result: StoreResult) {
        let Self { replicas, volumes, outbox, .. } = self;
        let replica = replicas.entry(pg);
        let (shards, marks) = replica.shards_mut();
        shards.on_load_step(step, result, marks, volumes, outbox);
        if replica.is_loaded() {
            self.resyncs.open(replica, outbox);
            replica.clear_suspects(outbox);
        }
    }

    fn on_join_step(&mut self, id: JoinId, step: JoinStep, result: StoreResult) {
        let Self { replicas, volumes, outbox, .. } = self;
        if let JoinStep::OpenLayer { layer } = step
            && result.is_err()
        {
            volumes.on_open_failed(layer);
        }
        // The resync may have failed or ended while the store worked on the step.
        let Some(resync) = self.resyncs.current(id) else { return };
        if let Some(parked) = resync.on_step(step, result, replicas.entry(id.pg), volumes, outbox) {
            for (to, request) in parked {
                self.on_request(to, request);
            }
            let resync = self.resyncs.current(id).expect("a request does not end a resync");
            resync.start_cleaning(self.replicas.entry(id.pg), &self.volumes, &mut self.outbox);
        }
    }
}

/// The handling of the replies of other members.
impl Member {
    fn on_remote_reply(&mut self, disk: DiskId, call: Key, reply: Reply) {
        let Self { replicas, volumes, outbox, .. } = self;
        // The call was cancelled, or this is the second reply to a request that was resent.
        let Some(purpose) = outbox.take_call(call, disk) else { return };
        match purpose {
            CallPurpose::Resync { id, call } => {
                if let Some(resync) = self.resyncs.current(id) {
                    resync.on_reply(call, disk, reply, replicas.entry(id.pg), volumes, outbox);
                }
            }
            CallPurpose::Compare { pg, after } => {
                self.comparisons.on_reply(disk, after, reply, replicas.entry(pg), volumes, outbox);
            }
            CallPurpose::Repair { at, in_sync } => {
                self.repairs.on_reply(at, disk, in_sync, reply, replicas.get(at.pg), outbox);
            }
            CallPurpose::Audit(audit) => {
                let outdated = self.audits.on_reply(audit, reply, replicas, outbox);
                outdated.into_iter().for_each(|pg| self.on_lost_writes(pg));
            }
            CallPurpose::Gather(gather) => self.on_gather_reply(gather, disk, reply),
            CallPurpose::Notice => {}
        }
    }

    /// Handles a scrub's proof that the replica of a PG lacks complete writes (rule 51).
    fn on_lost_writes(&mut self, pg: PgId) {
        self.audits.cancel(|at, _| at.pg == pg, &mut self.outbox);
        self.comparisons.on_lost_writes(self.replicas.entry(pg), &mut self.outbox);
    }

    fn on_gather_reply(&mut self, gather: Key, disk: DiskId, reply: Reply) {
        if let Some(complete) = self.outbox.add_gather_reply(gather, disk, reply) {
            self.on_gathered(complete);
        }
    }

    fn on_gathered(&mut self, gather: Gather) {
        let Self { replicas, volumes, outbox, .. } = self;
        let replica = replicas.entry(gather.run.pg);
        match gather.goal {
            Goal::Rebuild(copy) => {
                if let Some(resync) = self.resyncs.current(copy.id) {
                    resync.on_rows_gathered(copy, gather, replica, volumes, outbox);
                }
            }
            Goal::Repair => self.repairs.on_gathered(&gather, replica, outbox),
            Goal::Scrub | Goal::Suspicion => {
                ParityCheck::read_own(gather, replica, volumes, outbox)
            }
        }
    }

    /// Ends the reads of shards that match `is_lost`, because their members may never reply.
    fn abandon_gathers(&mut self, is_lost: impl Fn(PgId, DiskId) -> bool) {
        for (gather, call, disk) in self.outbox.gather_calls(is_lost) {
            self.outbox.cancel_call(call);
            self.on_gather_reply(gather, disk, Reply::Refused(Refusal::NotMember));
        }
    }
}

/// The handling of a split, which doubles the number of a policy's PGs (rule 44).
impl Member {
    /// Advances the running split once the store is idle, and then handles the events that it has held.
    fn continue_split(&mut self) {
        while let Some((mapping, phase)) = self.splits.running() {
            if phase == Phase::Draining {
                self.end_work_in(mapping.policy);
            }
            let is_busy = self.outbox.jobs().next().is_some();
            mutant!(SplitWithoutDrain => let is_busy = is_busy && phase == Phase::Committing);
            if is_busy {
                return;
            }
            if phase == Phase::Draining {
                self.replicas.split(mapping, &mut self.outbox);
                self.audits.suspicions.on_split(mapping, &self.volumes);
                self.audits.disputes.on_split(mapping, &self.volumes);
            }
            self.splits.advance();
            while let Some(event) = self.splits.release() {
                self.dispatch(event);
            }
        }
    }

    /// Ends all work in a policy's PGs that waits for other members.
    fn end_work_in(&mut self, policy: PolicyId) {
        for pg in self.replicas.pgs_of(policy) {
            self.comparisons.cancel(pg, &mut self.outbox);
            self.resyncs.end(self.replicas.entry(pg), &mut self.outbox);
        }
        self.audits.cancel(|at, _| at.pg.policy == policy, &mut self.outbox);
        self.repairs.postpone(policy, &mut self.outbox);
        self.abandon_gathers(|pg, _| pg.policy == policy);
    }
}

/// Changes of the cluster state and of the connections.
impl Member {
    /// Starts and ends resyncs and comparisons. A view does not raise the epochs that the member
    /// enforces: those come from requests and resyncs, which make them durable.
    fn on_view(&mut self, view: PgView) {
        let Self { replicas, outbox, .. } = self;
        let pg = view.pg;
        // Views arrive repeatedly, and not always in order.
        if view.epoch.splits() != self.splits.count(pg.policy) {
            return;
        }
        // A peer that restarts with the state from before a cluster recovery may not know a split.
        if view.epoch.splits() < replicas.get(pg).epoch().splits() {
            return;
        }
        let Some(replica) = replicas.set_view(view, outbox) else { return };
        self.comparisons.cancel(pg, outbox);
        self.resyncs.on_view(replica, outbox);
        if !replica.is_verified() {
            self.comparisons.start(replica, outbox);
        } else if replica.is_in_sync() {
            replica.record_resync_end(outbox);
        }
        self.audits.cancel(|at, _| at.pg == pg, outbox);
        self.audits.suspicions.on_view(pg);
        self.audits.disputes.on_view(pg);
        self.repairs.fallbacks().on_view(replica);
        // An evicted member may never reply.
        let targets: Vec<DiskId> = replica.current_view().targets().collect();
        let is_evicted = |of: PgId, disk: DiskId| of == pg && !targets.contains(&disk);
        self.repairs.redirect(is_evicted, replicas, outbox);
        self.repairs.withdraw_from_former_joiner(pg, replicas.get(pg), outbox);
        self.abandon_gathers(is_evicted);
    }

    fn on_admit(&mut self, pg: PgId, epoch: PgEpoch) {
        let replica = self.replicas.entry(pg);
        replica.admit(epoch);
        if replica.is_verified() {
            self.comparisons.cancel(pg, &mut self.outbox);
        }
    }

    fn on_removed_from_pg(&mut self, pg: PgId, epoch: PgEpoch) {
        if self.replicas.get(pg).is_removed_at(epoch) {
            self.replicas.entry(pg).drop_data(epoch, Job::Background, &mut self.outbox);
            self.writes.forget_refusals(|of, _| of == pg);
        }
    }

    /// Drops this member's data of a PG that was abandoned at `epoch`. It keeps the data if the
    /// replica has a newer epoch, because the PG has then restarted, and may hold new writes.
    fn on_empty_pg(&mut self, pg: PgId, epoch: PgEpoch) {
        let replica = self.replicas.entry(pg);
        if replica.epoch() <= epoch {
            replica.drop_data(epoch, Job::EmptyPg { pg, epoch }, &mut self.outbox);
            self.repairs.fallbacks().forget_pg(pg);
            self.writes.forget_refusals(|of, _| of == pg);
        }
    }

    fn on_delete_layer(&mut self, volume: VolumeId, layer: LayerId) {
        self.volumes.delete_layer(volume, layer, &mut self.replicas, &mut self.outbox);
        if !self.volumes.has_layer_of(volume) {
            self.writes.forget_refusals(|_, of| of == volume);
        }
    }

    fn on_disconnected(&mut self, disk: DiskId) {
        let Self { replicas, outbox, .. } = self;
        outbox.on_disconnected(disk);
        self.repairs.redirect(|_, other| other == disk, replicas, outbox);
        self.audits.cancel(|_, other| other == disk, outbox);
        self.resyncs.on_disconnected(disk, replicas, outbox);
        self.abandon_gathers(|_, other| other == disk);
    }
}
