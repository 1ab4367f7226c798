//! The joiner's side of a resync, from its start to the first copied block (rules 20–22).
//!
//! The joiner fetches the source's epochs, layers and marks, makes them durable, and lists its own
//! unsettled entries. It then accepts live writes, and `copy` takes over. This module also
//! dispatches the replies and handles the failures of all phases.

use shoal_types::message::CopyBlock;
use shoal_types::{
    DiskId, HeadEpoch, LayerId, PgEpoch, PgId, Raise, Refusal, Reply, Request, StoreError, StoreOp,
    StoreReply, Version, VolumeId, mutant,
};

use super::api::{JoinFailure, JoinPhase};
use super::job::Job;
use super::repair::state_for_lost_block;
use super::resync::{CallPurpose, CopyRun, GROUP_BLOCKS, JoinStep, RemoteCall, Resync};
use super::shards::{PgShards, Rebuild};
use super::verify::Trust;
use super::{Member, MemberOutput};
use crate::common::Key;
use crate::cover::cover;

/// The number of entries per page when the local store is listed.
const PAGE_ENTRIES: u32 = 1024;
/// The maximum number of epochs or marks in one store operation. Each takes at most 112 bytes, and
/// the operation must fit in 512 KiB.
pub(super) const RAISE_ITEMS: usize = 4096;

impl Member {
    pub(super) fn open_resync(&mut self, pg: PgId) {
        let Resync { join_at, full, out_at, .. } = self.resyncs[&pg];
        if full {
            cover!("full join");
        }
        // Both cases copy everything.
        if full || out_at == PgEpoch::ZERO {
            self.admit(pg, join_at);
        }
        self.request_open(pg, None);
    }

    fn request_open(&mut self, pg: PgId, after: Option<VolumeId>) {
        let (join_at, joiner) = (self.resyncs[&pg].join_at, self.config.disk);
        let request = Request::JoinOpen { pg, join_at, joiner, after };
        self.send_to_source(pg, request, CallPurpose::Open { after });
    }

    /// Admits the store to a PG, because a full join starts or the cluster record counts it as in
    /// sync (rule 30).
    ///
    /// Only requests with `epoch` or a newer one are admitted. Otherwise a head with a stale view
    /// would find an empty in-sync member. The admission is not durable yet, so the store is unfit
    /// again after a crash.
    pub(super) fn admit(&mut self, pg: PgId, epoch: PgEpoch) {
        let was_unfit = self.unfit_pgs.remove(&pg);
        let is_new = !self.config.admit_all_pgs && self.admitted.insert(pg);
        if was_unfit {
            // The replica is being rebuilt, or the operator has accepted its loss.
            self.set_verified(pg, epoch, Trust::Current);
        }
        if was_unfit || is_new {
            self.raise_pg(pg, epoch);
        }
    }

    pub(super) fn send_to_source(&mut self, pg: PgId, request: Request, purpose: CallPurpose) {
        self.send_to(pg, self.resyncs[&pg].source, request, purpose);
    }

    pub(super) fn send_to(
        &mut self,
        pg: PgId,
        disk: DiskId,
        request: Request,
        purpose: CallPurpose,
    ) {
        let join_at = self.resyncs[&pg].join_at;
        let call = RemoteCall { pg, join_at, disk, request: request.clone(), purpose };
        let request_id = self.remote_calls.insert(call).0;
        self.out.push(MemberOutput::RemoteRequest { disk, request_id, request });
    }

    pub(super) fn on_remote_reply(&mut self, disk: DiskId, request_id: u64, reply: Reply) {
        let key = Key(request_id);
        if self.remote_calls.get(key).is_none_or(|a| a.disk != disk) {
            return;
        }
        let call = self.remote_calls.remove(key).expect("checked above");
        match call.purpose {
            CallPurpose::Repair(at) => {
                self.on_repair_reply(at, disk, call.join_at == PgEpoch::ZERO, reply)
            }
            CallPurpose::Audit(audit) => self.on_audit_reply(audit, reply),
            CallPurpose::Gather(gather) => self.on_gather_reply(gather, disk, reply),
            CallPurpose::Compare { after } => self.on_compare_reply(call.pg, disk, after, reply),
            purpose if self.is_current(call.pg, call.join_at) => {
                self.on_source_reply(call.pg, disk, purpose, reply)
            }
            _ => {}
        }
    }

    fn on_source_reply(&mut self, pg: PgId, disk: DiskId, purpose: CallPurpose, reply: Reply) {
        match (purpose, reply) {
            (CallPurpose::Open { after }, Reply::JoinOpened { heads, layers, marks, more }) => {
                let last = layers.iter().map(|(volume, _)| *volume).max();
                let last = last.max(heads.iter().map(|(volume, _)| *volume).max());
                let last = last.max(marks.iter().map(|(volume, ..)| *volume).max());
                self.on_opened_page(pg, heads, layers, marks);
                // Continue only if the cursor advanced. Otherwise paging would never end.
                match more && last > after {
                    true => self.request_open(pg, last),
                    false if self.open_next_source(pg) || self.switch_source_if_behind(pg) => {}
                    false => self.install_source_state(pg),
                }
            }
            (CallPurpose::List, Reply::CopyList { entries, more }) => {
                self.on_source_list(pg, entries, more);
            }
            (CallPurpose::Recent { after }, Reply::CopyList { entries, more }) => {
                self.on_recent_list(pg, after, entries, more);
            }
            (CallPurpose::Read(run), Reply::CopyBlocks { blocks }) => {
                self.on_copy_blocks(pg, run, blocks);
            }
            (CallPurpose::Read(run), Reply::Refused(Refusal::Deleted)) => {
                self.on_layer_missing_at_source(pg, run);
            }
            (CallPurpose::Read(run), Reply::Refused(Refusal::BadBlock)) if run.is_multi_block() => {
                self.copy_block_by_block(pg, run);
            }
            (_, Reply::Refused(refusal)) => {
                self.fail_join(pg, JoinFailure::SourceRefused { source: disk, refusal });
            }
            (_, _) => self.fail_join(pg, JoinFailure::SourceLeft { source: disk }),
        }
    }

    fn open_next_source(&mut self, pg: PgId) -> bool {
        let has_next = self.resyncs.get_mut(&pg).expect("resync exists").next_source();
        if has_next {
            self.request_open(pg, None);
        }
        has_next
    }

    fn on_opened_page(
        &mut self,
        pg: PgId,
        heads: Vec<(VolumeId, HeadEpoch)>,
        layers: Vec<(VolumeId, LayerId)>,
        marks: Vec<(VolumeId, Version, Version)>,
    ) {
        let resync = self.resyncs.get_mut(&pg).expect("resync exists");
        resync.heads.extend(heads);
        resync.layers.extend(layers);
        resync.marks.extend(marks);
    }

    /// Switches to another source if the current one is behind this store. Returns `false` if the
    /// resync should proceed with the current source.
    ///
    /// After a cluster recovery, a stale replica may count as in sync until the next takeover
    /// compares it. A source that lacks a version which this store accepted may be such a replica.
    /// All other in-sync members are therefore tried first, and the join fails for now if one is
    /// unreachable. If all are behind, the newest becomes the source: the local data then belongs
    /// to a diverged history, or no other member accepted it.
    fn switch_source_if_behind(&mut self, pg: PgId) -> bool {
        let Some(newest) = self.source_behind(pg) else { return false };
        let resync = self.resyncs.get_mut(&pg).expect("resync exists");
        resync.skipped_sources.push((newest, resync.source));
        let skipped_sources = &resync.skipped_sources;
        let view = self.pgs[&pg].view.as_ref().expect("a resync has a view");
        let is_new = |disk: &&DiskId| skipped_sources.iter().all(|(_, other)| other != *disk);
        let others = || view.in_sync.iter().filter(is_new);
        let reachable = others().find(|disk| !self.disconnected.contains(disk)).copied();
        if let Some(source) = others().next().copied().filter(|_| reachable.is_none()) {
            self.fail_join(pg, JoinFailure::SourceUnreachable { source });
            return true;
        }
        let best =
            skipped_sources.iter().max().map(|(_, disk)| *disk).filter(|_| reachable.is_none());
        resync.is_chosen = best.is_some();
        if best == Some(resync.source) {
            return false;
        }
        cover!("joiner skips a source that is behind it");
        resync.source = reachable.or(best).expect("at least one source was skipped");
        (resync.heads, resync.layers, resync.marks) = Default::default();
        self.request_open(pg, None);
        true
    }

    /// Returns the source's newest version of each volume, if the source lacks a version that this
    /// store accepted before a cluster recovery.
    fn source_behind(&self, pg: PgId) -> Option<Vec<(VolumeId, Version)>> {
        let resync = &self.resyncs[&pg];
        if !resync.follows_recovery() || resync.full || resync.is_chosen {
            return None;
        }
        let marks = resync.marks.iter();
        let mut newest: Vec<_> = marks.map(|(v, wm, newest)| (*v, *newest.max(wm))).collect();
        newest.sort_unstable();
        let of = |volume| newest.iter().find(|(of, _)| *of == volume).map(|(_, version)| *version);
        let mut own = self.marks.iter().filter(|((of, _), _)| *of == pg);
        let is_behind = own.any(|((_, volume), marks)| {
            marks.newest.max(marks.watermark) > of(*volume).unwrap_or(Version::ZERO)
        });
        is_behind.then_some(newest)
    }

    /// Returns whether the resync `join_at` is still running and has not failed.
    pub(super) fn is_current(&self, pg: PgId, join_at: PgEpoch) -> bool {
        self.resyncs.get(&pg).is_some_and(|s| s.join_at == join_at && !s.failed)
    }

    /// Installs the source's head epochs and the joining epoch. They must be durable before any
    /// live write is accepted (rule 21).
    fn install_source_state(&mut self, pg: PgId) {
        self.set_phase(pg, JoinPhase::Listing);
        let layers = std::mem::take(&mut self.resyncs.get_mut(&pg).expect("resync exists").layers);
        if self.resyncs[&pg].full {
            self.marks.retain(|(of, _), _| *of != pg);
            self.shards.get_mut(&pg).into_iter().for_each(PgShards::clear);
            self.submit_step(pg, JoinStep::Begin, StoreOp::DropPg { pg });
        }
        self.record_resync_start(pg, self.resyncs[&pg].join_at);
        if self.shards.contains_key(&pg) {
            self.discard_pending(pg);
        }
        layers.into_iter().for_each(|(volume, layer)| self.open_for_resync(pg, volume, layer));
        let resync = self.resyncs.get_mut(&pg).expect("resync exists");
        let (mut volumes, join_at) = (std::mem::take(&mut resync.heads), resync.join_at);
        {
            let is_deleted = self.is_deleted();
            volumes.retain(|(volume, he)| *he > self.head_epoch(*volume) && !is_deleted(*volume));
        }
        mutant!(H11ResyncWithoutHeadEpochs => volumes.clear());
        volumes.iter().for_each(|(volume, he)| self.raise_head(*volume, *he));
        self.raise_pg(pg, join_at);
        let pgs = vec![(pg, self.pg_epoch(pg))];
        let raise = Raise { volumes, pgs, ..Raise::default() };
        self.submit_raise(pg, JoinStep::Begin, raise);
    }

    /// Opens a layer of the source, unless this store has it or knows that it was deleted.
    pub(super) fn open_for_resync(&mut self, pg: PgId, volume: VolumeId, layer: LayerId) {
        if !self.layers.contains_key(&layer) && !self.deleted_layers.contains(layer) {
            self.layers.insert(layer, volume);
            self.submit_step(
                pg,
                JoinStep::OpenLayer { layer },
                StoreOp::OpenLayer { volume, layer },
            );
        }
    }

    /// Submits a `Raise` in parts, because a store accepts no operation larger than half a log
    /// batch.
    fn submit_raise(&mut self, pg: PgId, step: JoinStep, raise: Raise) {
        for part in raise.split(RAISE_ITEMS) {
            self.submit_step(pg, step, StoreOp::Raise(part));
        }
    }

    pub(super) fn submit_step(&mut self, pg: PgId, step: JoinStep, op: StoreOp) {
        let resync = self.resyncs.get_mut(&pg).expect("resync exists");
        resync.open_steps += 1;
        let join_at = resync.join_at;
        self.submit(Job::Join { pg, join_at, step }, op);
    }

    pub(super) fn on_join_step_done(
        &mut self,
        pg: PgId,
        join_at: PgEpoch,
        step: JoinStep,
        reply: StoreReply,
    ) {
        if !self.is_current(pg, join_at) {
            return;
        }
        self.resyncs.get_mut(&pg).expect("resync exists").open_steps -= 1;
        match (step, reply) {
            (JoinStep::OpenLayer { .. }, _) if self.resyncs[&pg].phase != JoinPhase::Listing => {
                self.continue_copy(pg)
            }
            (JoinStep::Begin | JoinStep::OpenLayer { .. }, _) => {
                if self.resyncs[&pg].open_steps == 0 {
                    self.list_leftovers(pg);
                }
            }
            (JoinStep::Leftovers { volume }, StoreReply::Unsettled { entries, more }) => {
                let after = entries.last().map(|e| (e.layer, e.block)).filter(|_| more);
                let resync = self.resyncs.get_mut(&pg).expect("resync exists");
                for entry in entries {
                    resync.queue_flagged(group_of(volume, entry.layer, entry.block));
                }
                if after.is_some() {
                    self.list_leftovers_of(pg, volume, after);
                }
                if self.resyncs[&pg].open_steps == 0 {
                    self.accept_live_writes(pg);
                }
            }
            (JoinStep::OwnChanged, StoreReply::Changed { entries, more }) => {
                self.on_own_list(pg, entries, more);
            }
            (JoinStep::Marks, _) => self.continue_copy(pg),
            (JoinStep::CheckOwnBlock { run, version, stamp, crc }, StoreReply::Versioned(own)) => {
                let state = state_for_lost_block(own, crc);
                self.store_copy(pg, run, vec![CopyBlock { version, stamp, state }]);
            }
            (JoinStep::CheckOwnShard { run }, StoreReply::Versioned(own)) => {
                self.on_own_shard_read(pg, run, own)
            }
            (JoinStep::Copy { run, blocks }, _) => self.on_run_copied(pg, run, blocks),
            (step, reply) => panic!("unexpected store reply to {step:?}: {reply:?}"),
        }
    }

    /// Lists the leftovers: this store's unsettled entries in the PG, for every volume that it has
    /// there.
    fn list_leftovers(&mut self, pg: PgId) {
        let in_pg = self.marks.keys().filter(|(of, _)| *of == pg).map(|(_, volume)| *volume);
        let mut volumes: Vec<VolumeId> = in_pg.collect();
        volumes.sort_unstable();
        mutant!(H4StampsOnly => volumes.clear());
        if self.shards.contains_key(&pg) {
            volumes.clear();
            self.queue_suspects(pg);
        }
        for volume in &volumes {
            self.list_leftovers_of(pg, *volume, None);
        }
        if volumes.is_empty() {
            self.accept_live_writes(pg);
        }
    }

    fn list_leftovers_of(&mut self, pg: PgId, volume: VolumeId, after: Option<(LayerId, u64)>) {
        let op = StoreOp::Unsettled { volume, pg, after, limit: PAGE_ENTRIES };
        self.submit_step(pg, JoinStep::Leftovers { volume }, op);
    }

    /// Starts accepting live writes, beginning with those that were parked (rule 22).
    fn accept_live_writes(&mut self, pg: PgId) {
        self.set_phase(pg, JoinPhase::Cleaning);
        let resync = self.resyncs.get_mut(&pg).expect("resync exists");
        resync.accepts_live = true;
        for (to, request) in std::mem::take(&mut resync.parked) {
            self.on_request(to, request);
        }
        self.fetch_recent(pg);
        self.continue_copy(pg);
    }

    /// Marks the resync as clean: all leftovers have been durably replaced by the source's data,
    /// and any writes that the disk may have lost are restored.
    ///
    /// No entry at or below a watermark can be a leftover any more, so watermarks may advance (rule
    /// 5).
    pub(super) fn become_clean(&mut self, pg: PgId) {
        self.reopened.remove(&pg);
        self.set_phase(pg, JoinPhase::Copying);
        let resync = self.resyncs.get_mut(&pg).expect("resync exists");
        resync.clean = true;
        let mut marks = std::mem::take(&mut resync.marks);
        // The joiner may have committed writes that no source has, and a takeover must not void those.
        let committed = resync.shards.as_deref();
        mutant!(JoinerForgetsWatermark => let committed = committed.filter(|_| false));
        marks.extend(
            committed
                .into_iter()
                .flat_map(Rebuild::watermarks)
                .map(|(volume, mark)| (volume, mark, mark)),
        );
        self.adopt_marks(pg, marks);
        let skip_own_list = self.resyncs[&pg].full;
        mutant!(H4StampsOnly => let skip_own_list = true);
        if skip_own_list {
            self.resyncs.get_mut(&pg).expect("resync exists").own_done = true;
        } else {
            self.list_own(pg, None);
        }
        self.request_list(pg);
    }

    /// Adopts the source's watermarks and newest versions (rules 5, 31).
    ///
    /// Zeros that left no entry are not copied, and an in-sync member without their sequence number
    /// would appear to have lost writes. The join therefore fails if there is no space for the
    /// marks.
    fn adopt_marks(&mut self, pg: PgId, mut marks: Vec<(VolumeId, Version, Version)>) {
        {
            let is_deleted = self.is_deleted();
            marks.retain(|(volume, ..)| !is_deleted(*volume));
        }
        let mut raise = Raise::default();
        for (volume, watermark, newest) in marks {
            let own = self.marks.entry((pg, volume)).or_default();
            if watermark > own.watermark {
                cover!("clean joiner adopts watermarks");
                own.watermark = watermark;
                raise.watermarks.push((volume, pg, watermark));
            }
            if newest > own.newest.max(own.watermark) {
                cover!("clean joiner adopts a newest version");
                own.newest = newest;
                raise.newest.push((volume, pg, newest));
            }
        }
        if self.shards.contains_key(&pg) {
            for (volume, _, watermark) in &raise.watermarks {
                self.advance_watermark(pg, *volume, *watermark);
            }
        }
        if raise != Raise::default() {
            self.submit_raise(pg, JoinStep::Marks, raise);
        }
    }

    pub(super) fn set_phase(&mut self, pg: PgId, phase: JoinPhase) {
        self.resyncs.get_mut(&pg).expect("resync exists").phase = phase;
    }

    /// Marks the resync as failed. Live writes are still accepted, so that heads need not wait for
    /// the next resync to start.
    pub(super) fn fail_join(&mut self, pg: PgId, reason: JoinFailure) {
        let Some(resync) = self.resyncs.get_mut(&pg).filter(|s| !s.failed) else { return };
        resync.failed = true;
        resync.queue.clear();
        let join_at = resync.join_at;
        let parked = std::mem::take(&mut resync.parked);
        self.pgs.entry(pg).or_default().failures += 1;
        for (to, _) in parked {
            self.refuse(to, Refusal::NoResync);
        }
        self.out.push(MemberOutput::JoinFailed { pg, join_at, reason });
    }

    pub(super) fn on_join_step_failed(
        &mut self,
        pg: PgId,
        join_at: PgEpoch,
        step: JoinStep,
        error: StoreError,
    ) {
        if let JoinStep::OpenLayer { layer } = step {
            self.layers.remove(&layer);
        }
        if !self.is_current(pg, join_at) {
            return;
        }
        self.resyncs.get_mut(&pg).expect("resync exists").open_steps -= 1;
        match (step, error) {
            // The layer was deleted meanwhile, so its blocks need no copy. Any other missing layer
            // could not be created for lack of space, which fails the join.
            (
                JoinStep::CheckOwnBlock { run, .. }
                | JoinStep::CheckOwnShard { run }
                | JoinStep::Copy { run, .. },
                StoreError::NoLayer,
            ) if self.deleted_layers.contains(run.layer) => {
                self.on_run_copied(pg, run, 0);
            }
            _ => {
                cover!("join failed: store");
                self.fail_join(pg, JoinFailure::Store(error));
            }
        }
    }

    /// Fails the resync because a live write failed in the store (rule 25).
    pub(super) fn fail_live_write(&mut self, pg: PgId, error: StoreError) {
        let accepts_live = |s: &&mut Resync| s.accepts_live;
        if let Some(resync) = self.resyncs.get_mut(&pg).filter(accepts_live) {
            resync.accepts_live = false;
            self.fail_join(pg, JoinFailure::Store(error));
        }
    }
}

/// Returns a run that contains only `block`.
pub(super) fn group_of(volume: VolumeId, layer: LayerId, block: u64) -> CopyRun {
    let mask = 1 << (block % GROUP_BLOCKS);
    CopyRun { volume, layer, group: block / GROUP_BLOCKS, mask }
}
