//! The end of a run. This module removes all faults, drives the cluster until it has converged, and
//! then checks the histories and compares the replicas.

use shoal_engine::member::{JoinPhase, MemberEvent};
use shoal_types::{BlockState, DiskId, LayerId, StoreError, VolumeId};

use crate::check::is_linearizable;
use crate::cluster::SimCluster;
use crate::store::image::BlockKey;

/// Interval between scrubs while corrupt blocks remain.
const SCRUB_EVERY_US: u64 = 200_000;

impl SimCluster {
    /// Ends fault injection, restores the network, and restarts crashed peers and failed stores.
    pub fn heal(&mut self) {
        self.note(|| "healing".to_owned());
        self.healing = true;
        self.net.unblock_all();
        self.end_service_outages();
        for peer in 0..self.plan.peers {
            // Pauses are left to expire, so that the events deferred by them keep their order.
            self.restart_peer(peer);
            for id in self.plan.disks_of(peer) {
                self.end_stall(id);
                if self.disk(id).failed {
                    let boot_id = self.peers[peer as usize].boot_id;
                    self.bounce_peer(peer, boot_id);
                }
            }
        }
    }

    /// Returns whether all requests are answered, all members are in sync, and every volume has
    /// been read once more. It is called after each event, and also issues the final reads and
    /// scrubs.
    pub fn poll_converged(&mut self) -> bool {
        if !self.clients.stopped {
            self.clients.stopped = true;
        }
        if !self.committed.deleted.all_forgotten() || self.peers.iter().any(|peer| !peer.alive) {
            return false;
        }
        if !self.clients.is_idle() || !self.is_in_sync() || !self.has_heads() {
            return false;
        }
        if !self.is_recovered() || !self.are_snapshots_settled() || !self.are_fences_complete() {
            return false;
        }
        let volumes: Vec<VolumeId> = self.committed.volumes.keys().copied().collect();
        let mut converged = true;
        for volume in volumes {
            match self.clients.final_reads.get(&volume) {
                Some(true) => {}
                Some(false) => {
                    // The read has not succeeded, for example because its head ended. Retry it.
                    self.clients.final_reads.remove(&volume);
                    converged = false;
                }
                None => {
                    self.read_all(volume);
                    converged = false;
                }
            }
        }
        converged && self.is_scrubbed() && self.find_deleted_volume_metadata().is_none()
    }

    /// Finds a disk that still has metadata of a deleted volume, as one that just restarted may.
    fn find_deleted_volume_metadata(&self) -> Option<(DiskId, VolumeId)> {
        let stray = |(id, disk): (&DiskId, &crate::cluster::DiskState)| {
            disk.member.as_ref()?;
            let known = disk.store.volumes().into_iter();
            let deleted = known.filter(|volume| !self.is_stored(*volume));
            deleted.map(|volume| (*id, volume)).next()
        };
        self.disks.iter().find_map(stray)
    }

    fn is_scrubbed(&mut self) -> bool {
        if self.scrub_at_us > self.now_us {
            return false;
        }
        self.scrub_at_us = self.now_us + SCRUB_EVERY_US;
        self.scrub()
    }

    fn is_in_sync(&self) -> bool {
        // A full disk may never finish its resync.
        let can_run_full = self.plan.can_run_full();
        let is_full = |r: &shoal_engine::insync::PgRecord| r.in_sync.len() == r.members.len();
        // A store that failed late is about to be reopened.
        let is_open = |disk: &DiskId| self.disks[disk].member.is_some();
        let mut in_sync = self.committed.records.values().flat_map(|record| &record.in_sync);
        let is_full = can_run_full || self.committed.records.values().all(is_full);
        is_full && in_sync.all(is_open) && self.is_placed()
    }

    /// Returns whether all members are in sync and no resync is running. Takeovers and deletions
    /// that were requested before the healing and committed after it must have finished too.
    pub fn is_quiescent(&self) -> bool {
        let resyncs = |disk: &crate::cluster::DiskState| {
            let member = disk.member.as_ref();
            member.is_some_and(|m| m.progress().iter().any(|p| p.phase != JoinPhase::Done))
        };
        // A full disk may retry its resync forever.
        let is_settled = self.is_in_sync() && !self.disks.values().any(resyncs);
        let is_served = !self.has_services() || self.has_heads();
        let is_tidy = self.disks.keys().all(|disk| self.find_stray_block(*disk).is_none())
            && self.are_snapshots_settled()
            && self.committed.deleted.all_forgotten()
            && self.find_deleted_volume_metadata().is_none();
        // On a full disk, a merge may continue at any time, and its writes must reach all replicas.
        let is_sweeping = self.plan.snapshots.is_some()
            && self.plan.can_run_full()
            && self.heads.values().any(|head| head.head.status().sub_requests_in_flight > 0);
        is_served && is_tidy && !is_sweeping && (self.plan.can_run_full() || is_settled)
    }

    fn has_heads(&self) -> bool {
        self.committed.volumes.iter().all(|(volume, record)| {
            let serves = |h: &crate::cluster::HeadProcess| {
                h.volume == *volume && h.head_epoch == record.head_epoch && h.active && !h.is_job
            };
            self.heads.values().any(serves)
        })
    }

    pub fn describe_divergence(&self) -> String {
        let out = |r: &&shoal_engine::insync::PgRecord| r.in_sync.len() < r.members.len();
        let records: Vec<_> = self.committed.records.values().filter(out).collect();
        let status: Vec<_> = self.heads.values().map(|h| (h.volume, h.head.status())).collect();
        let progress: Vec<_> =
            self.disks.values().filter_map(|d| d.member.as_ref()).map(|m| m.progress()).collect();
        format!(
            "oldest request {}, out of sync {records:?}, heads {status:?}, resyncs {progress:?}, \
             metadata of deleted volumes {:?}{}{}",
            self.clients.oldest(),
            self.find_deleted_volume_metadata(),
            self.describe_services(),
            self.describe_snapshots()
        )
    }

    /// Sends all views to all members. Data kept for a view that a member missed would look like a
    /// leak.
    pub fn send_all_views(&mut self) {
        for view in self.committed.views() {
            for disk in self.disks.keys().copied().collect::<Vec<_>>() {
                self.member_view(disk, &view);
            }
        }
    }

    pub fn check_end(&mut self) {
        self.check_histories();
        if self.failure.is_some() {
            return;
        }
        // A parity check reports an erased shard, but does not restore it.
        if !self.has_erased_chunk || self.plan.layout.is_none() {
            self.check_members_agree();
        }
        self.check_states_agree();
        if self.failure.is_none() {
            self.check_nothing_leaks();
        }
    }

    /// Checks every history. Requests that are still in flight count as having an unknown outcome.
    pub fn check_histories(&mut self) {
        self.write_off_requests();
        for head in self.heads.keys().copied().collect::<Vec<_>>() {
            self.abort_requests_of(head);
        }
        for endpoint in (0..self.plan.peers).flat_map(|p| self.endpoints_on(p)).collect::<Vec<_>>()
        {
            self.abort_requests_of(endpoint);
        }
        self.add_snapshots_to_histories();
        self.limit_fenced_writes();
        let histories = std::mem::take(&mut self.clients.histories);
        for (((volume, _), sector), register) in &histories {
            // A fenced head's write to an evicted replica may become visible after a recovery that
            // counts this replica as in sync and does not know of the newer head.
            let forgotten = |head| self.predates_risky_recovery(*volume, *sector, head);
            let is_valid = if self.is_forfeited(*volume) {
                // Its layers may be combined in any way, but no block may come from elsewhere.
                let related = histories.iter().filter(|(((other, _), at), _)| {
                    at == sector && self.may_inherit_from(*volume, *other)
                });
                register
                    .has_only_read(&related.flat_map(|(_, register)| register.written()).collect())
            } else if self.may_be_stale(*volume, *sector) {
                register.has_only_written()
            } else {
                is_linearizable(&register.with_refused(forgotten))
            };
            if !is_valid {
                let lines = register.lines().join("\n  ");
                return self.fail(format!(
                    "volume {volume} sector {sector} is not linearizable:\n  {lines}"
                ));
            }
        }
    }

    fn check_members_agree(&mut self) {
        for (volume, layer) in self.live_layers() {
            for block in self.stored_blocks(volume) {
                self.check_block(volume, layer, block);
            }
        }
    }

    /// Returns the blocks of the volume that the final checks read.
    fn stored_blocks(&self, volume: VolumeId) -> impl Iterator<Item = u64> + use<> {
        // With many layers, reading the blocks that no client uses would take most of a run's time.
        let step = if self.plan.snapshots.is_some() { self.plan.stride } else { 1 };
        let mut blocks: Vec<u64> = (0..self.volume_blocks(volume)).step_by(step as usize).collect();
        blocks.dedup_by_key(|block| self.address_of(self.pg_of(volume, *block), *block));
        blocks.into_iter()
    }

    fn check_block(&mut self, volume: VolumeId, layer: LayerId, block: u64) {
        let pg = self.pg_of(volume, block);
        let is_bottom = self.is_bottom(volume, layer);
        if let Some(layout) = self.committed.records[&pg].layout {
            return self.check_row(layout, volume, (pg, layer, layout.row_of(block)));
        }
        // No head resolves a merge that the deletion of its volume interrupted. Readers see the same
        // data with and without its last writes.
        let is_unsettled = |disk: &DiskId| self.disks[disk].store.has_unsettled_writes(pg, volume);
        let is_deleted = !self.committed.volumes.contains_key(&volume);
        if is_deleted && self.committed.records[&pg].in_sync.iter().any(is_unsettled) {
            return;
        }
        let mut first = None;
        for disk in self.committed.records[&pg].in_sync.clone() {
            let content = match self.read_stored(disk, (pg, layer, block)) {
                Ok(BlockState::Data { data, .. }) => Some(data),
                Ok(BlockState::Zero) if !is_bottom => Some(bytes::Bytes::new()),
                Ok(BlockState::Zero | BlockState::Absent | BlockState::Pass) => None,
                Ok(state @ BlockState::Lost { .. }) => {
                    return self.fail(format!("{disk} returns {state:?} to a reader"));
                }
                Err(error) => {
                    return self
                        .fail(format!("{disk} cannot read {layer} block {block}: {error:?}"));
                }
            };
            let (other, seen) = first.get_or_insert_with(|| (disk, content.clone()));
            if *seen != content {
                let reason = format!("{pg}: {disk} and {other} differ at {layer} block {block}");
                return self.fail(reason);
            }
        }
    }

    pub(super) fn read_stored(
        &mut self,
        disk: DiskId,
        (pg, layer, block): BlockKey,
    ) -> Result<BlockState, StoreError> {
        match self.disk(disk).store.read_block(pg, layer, block) {
            // A member opens a layer only when it is needed.
            Err(StoreError::NoLayer) if self.plan.snapshots.is_some() => Ok(BlockState::Absent),
            read => read,
        }
    }

    /// Reads every block on every in-sync member and starts repairs. Returns `true` if all reads
    /// succeed.
    pub fn scrub(&mut self) -> bool {
        let mut clean = true;
        for disk in self.disks.keys().copied().collect::<Vec<_>>() {
            for (volume, layer) in self.live_layers() {
                for block in self.stored_blocks(volume) {
                    let pg = self.pg_of(volume, block);
                    clean &= self.scrub_block(disk, (pg, layer, self.address_of(pg, block)));
                }
            }
        }
        clean
    }

    fn scrub_block(&mut self, disk: DiskId, (pg, layer, block): BlockKey) -> bool {
        if !self.committed.records[&pg].is_in_sync(disk) || self.disks[&disk].member.is_none() {
            return true;
        }
        let read = self.read_stored(disk, (pg, layer, block));
        let Err(StoreError::BadBlock { .. }) = read else { return read.is_ok() };

        self.member_event(disk, MemberEvent::Repair { pg, layer, block });
        false
    }
}
