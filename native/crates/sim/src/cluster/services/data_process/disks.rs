//! Opens, announces and reformats a peer's stores, in the same order as the supervisor. See
//! `docs/internals/protocol.md`, rule 30 and "Damaged stores".

use shoal_engine::insync::PgRecord;
use shoal_engine::member::{Member, MemberConfig, MemberEvent};
use shoal_meta::local::{self, DeletedVolumes, StoreViewTracker};
use shoal_meta::service::Unavailable;
use shoal_meta::state::{ClusterState, Command, HeldLayers, Outcome, Rejection};
use shoal_types::DiskId;

use crate::cluster::SimCluster;
use crate::cluster::services::sim_peer::Continuation;
use crate::cluster::services::{ServiceEvent, uuid_of};
use crate::store::OpenError;

/// Delay before a store that could not be announced is reopened.
const REOPEN_DELAY_US: u64 = 400_000;
/// Time for which a run continues after more was lost than the system tolerates.
const EARLY_END_DELAY_US: u64 = 5_000_000;

impl SimCluster {
    /// Opens a store. It is not written to until its log position was compared with the cluster's.
    pub fn open_disk(&mut self, id: DiskId) {
        if self.disks[&id].member.is_some() || self.is_disk_removed(id) {
            return;
        }
        self.reset_disk(id);
        let found = self.disk(id).store.open(id);
        match found {
            Ok(_) if self.disks[&id].store.may_have_lost_writes() => {
                self.revert_faults_and_open(id)
            }
            Ok(recovered) => {
                self.disk(id).opened = Some(recovered);
                self.query_position(id);
            }
            Err(OpenError::OtherDisk { found }) => {
                self.note(|| format!("{id} holds the store of {found}"));
            }
            Err(OpenError::Damaged(reason)) => {
                self.note(|| format!("{id} is damaged: {reason}"));
                self.disk(id).store.close();
                self.mark_unfit(id);
            }
        }
    }

    /// Reports the store's replicas to a recovered cluster, which compares them before the store
    /// serves.
    fn report_replicas(&mut self, disk: DiskId) {
        let state = &self.disks[&disk];
        let Some(recovered) = &state.opened else { return };
        let copies = recovered.replicas(|pg| state.store.newest_stamp(pg));
        let (store, position, lost_writes) = (uuid_of(disk), state.store.position(), false);
        let continuation = Continuation::ReplicasReported { disk, boot_id: state.boot_id };
        let command = Command::ReportReplicas {
            disk,
            store,
            log_position: position,
            lost_writes,
            replicas: copies,
            layers: HeldLayers::of(recovered),
        };
        self.propose(self.plan.peer_of(disk), command, continuation);
    }

    pub fn on_replicas_reported(&mut self, disk: DiskId, result: Result<Outcome, Unavailable>) {
        match result {
            Ok(Ok(_)) => self.query_position(disk),
            _ => self.retry_open(disk),
        }
    }

    /// Reopens the stores that were opened before a cluster recovery. This disconnects old heads
    /// and makes each store report its replicas.
    pub fn reopen_disks(&mut self, peer: u64) {
        let newest = self.read(peer, ClusterState::incarnation).unwrap_or_default();
        for disk in self.plan.disks_of(peer) {
            let state = &self.disks[&disk];
            let is_open = state.member.is_some() || state.opened.is_some();
            if is_open && state.opened_in < newest {
                self.crash_member(disk);
                self.open_disk(disk);
            }
        }
    }

    fn query_position(&mut self, disk: DiskId) {
        let incarnation = self.read(self.plan.peer_of(disk), ClusterState::incarnation);
        let state = self.disk(disk);
        state.opened_in = incarnation.unwrap_or_default();
        let boot_id = state.boot_id;
        // Position 0 is never ahead, so it is rejected, and the rejection has the recorded
        // position.
        self.announce_position(disk, 0, Continuation::PositionQueried { disk, boot_id });
    }

    fn announce_position(&mut self, disk: DiskId, session: u64, continuation: Continuation) {
        let command = Command::AnnounceStore { disk, store: uuid_of(disk), log_position: session };
        self.propose(self.plan.peer_of(disk), command, continuation);
    }

    pub fn on_position_queried(&mut self, disk: DiskId, result: Result<Outcome, Unavailable>) {
        let (position, boot_id) = (self.disks[&disk].store.position(), self.disks[&disk].boot_id);
        match result {
            Ok(Err(Rejection::Stale { current, .. })) if current <= position => {
                self.begin(disk, boot_id);
            }
            // The cluster was recovered and is collecting replica reports.
            Ok(Err(Rejection::InventoryPending { .. })) => self.report_replicas(disk),
            Ok(Err(Rejection::Stale { .. } | Rejection::Invalid { .. })) => {
                self.note(|| format!("{disk} has an older image"));
                self.disk(disk).store.close();
                self.mark_unfit(disk);
            }
            _ => self.retry_open(disk),
        }
    }

    /// Lets the store serve once the cluster has recorded the position of the first record of its
    /// run.
    pub fn on_announced(&mut self, disk: DiskId, result: Result<Outcome, Unavailable>) {
        let session = self.disks[&disk].store.position();
        match result {
            Ok(outcome) if local::is_announced(&outcome, session) => self.serve(disk),
            _ => self.retry_open(disk),
        }
    }

    fn retry_open(&mut self, disk: DiskId) {
        self.disk(disk).store.close();
        self.schedule_service_event(
            self.plan.peer_of(disk),
            REOPEN_DELAY_US,
            ServiceEvent::Open { disk },
        );
    }

    /// Proposes to mark a store as unfit if other members hold its data, and otherwise reverts the
    /// fault. After a first proposal the fault cannot be reverted, because the command may commit
    /// at any time, whatever the reply was.
    fn mark_unfit(&mut self, disk: DiskId) {
        let state = &self.disks[&disk];
        if !state.unfit_proposed && !state.is_dead && !self.may_lose(disk) {
            return self.revert_faults_and_open(disk);
        }
        let peer = self.plan.peer_of(disk);
        if !self.are_sources_served(peer, disk) {
            return self.retry_open(disk);
        }
        self.disk(disk).unfit_proposed = true;
        let boot_id = self.disks[&disk].boot_id;
        self.propose(peer, Command::MarkStoreUnfit { disk }, Continuation::Unfit { disk, boot_id });
    }

    /// Returns whether each PG of the disk has another source that serves. As in the supervisor,
    /// the disk's replicas are only given up then.
    fn are_sources_served(&self, peer: u64, disk: DiskId) -> bool {
        let serves = |one: &DiskId| {
            let (owner, state) = (self.plan.peer_of(*one), &self.disks[one]);
            let is_up =
                self.peers[owner as usize].alive && self.remaining_pause_us(owner).is_none();
            is_up && self.net.is_connected(peer, owner) && state.member.is_some() && !state.failed
        };
        let pgs = self.read(peer, |state| local::alternative_sources(state, disk));
        pgs.is_some_and(|pgs| pgs.iter().all(|sources| sources.suffice(|one| serves(&one))))
    }

    /// Reformats the store only after it is durably marked and evicted from all in-sync sets.
    pub fn on_unfit(&mut self, disk: DiskId, result: Result<Outcome, Unavailable>) {
        let is_last = |state: &ClusterState| local::has_invalid_last_replica(state, disk);
        match result {
            Ok(outcome) if local::is_fully_evicted(&outcome) => self.reformat(disk),
            Ok(Ok(_)) if self.read(self.plan.peer_of(disk), is_last) == Some(true) => {
                self.open_unfit(disk);
            }
            // Other members serve, but the cluster state does not show that yet.
            Ok(Ok(_)) => self.retry_open(disk),
            // The disk's peer was removed meanwhile.
            Ok(Err(_)) if self.is_disk_removed(disk) => {}
            Ok(Err(reason)) => self.fail(format!("{disk} cannot be marked unfit: {reason:?}")),
            Err(_) => self.retry_open(disk),
        }
    }

    /// Opens an unfit store unchanged. It serves no PG in which it lost writes. A store that cannot
    /// be opened is retried later.
    fn open_unfit(&mut self, disk: DiskId) {
        let is_alone = |record: &PgRecord| {
            let others = record.count_in_sync(|one| one != disk && record.has_valid_data(one));
            record.is_in_sync(disk) && others < record.needed()
        };
        if self.committed.records.values().any(is_alone) {
            self.end_run_early(disk);
        }
        // An older image was taken from a running store, so discard the operations that were in
        // flight.
        self.disks.get_mut(&disk).expect("every peer has its disk").store.crash(&mut self.rng);
        match self.disk(disk).store.open(disk) {
            Ok(recovered) => {
                let boot_id = self.disks[&disk].boot_id;
                self.disk(disk).opened = Some(recovered);
                self.begin(disk, boot_id);
            }
            Err(_) => self.retry_open(disk),
        }
    }

    /// Ends the run early, because the other members left while the command was in flight and the
    /// last member of a PG has lost its data. Availability is not guaranteed then, but the run
    /// continues briefly to check that no stale data is read.
    fn end_run_early(&mut self, disk: DiskId) {
        if self.is_checking_liveness() {
            return;
        }
        if self.disks[&disk].is_dead {
            return self.fail(format!("{disk} is dead, but is a PG's last in-sync member"));
        }
        self.note(|| format!("{disk} was the last in-sync member of a PG"));
        self.early_end_us = self.early_end_us.min(self.now_us + EARLY_END_DELAY_US);
    }

    fn begin(&mut self, disk: DiskId, boot_id: u64) {
        self.disk(disk).store.begin();
        let position = self.disks[&disk].store.position();
        self.announce_position(disk, position, Continuation::Announced { disk, boot_id });
    }

    fn reformat(&mut self, disk: DiskId) {
        let peer = self.plan.peer_of(disk);
        let session = self.read(peer, |s| s.disks().get(&disk).map(|d| d.log_position));
        let Some(Some(session)) = session else { return self.retry_open(disk) };
        self.note(|| format!("{disk} is reformatted"));
        let state = self.disk(disk);
        state.original = None;
        state.old_image = None;
        state.unfit_proposed = false;
        state.is_dead = false;
        state.store.format(disk, session);
        self.open_disk(disk);
    }

    /// Reverts the faults of a disk whose replicas are needed, and continues opening it.
    fn revert_faults_and_open(&mut self, disk: DiskId) {
        if let Some(recovered) = self.revert_faults(disk) {
            self.disk(disk).opened = Some(recovered);
            self.query_position(disk);
        }
    }

    fn serve(&mut self, disk: DiskId) {
        let peer = self.plan.peer_of(disk);
        let unfit_pgs =
            self.read(peer, |state| local::invalid_replicas(state, disk)).unwrap_or_default();
        let Some(held) = self.disks[&disk].opened.as_ref().map(HeldLayers::of) else { return };
        let reset =
            self.read(peer, |state| local::layers_to_reset(state, &held)).unwrap_or_default();
        let verify_replicas = self.plan.verify_replicas;
        let state = self.disk(disk);
        let Some(mut recovered) = state.opened.take() else { return };
        recovered.unfit_pgs = unfit_pgs;
        state.view_tracker = StoreViewTracker::at_start(&recovered.pgs);
        state.original = None;
        let deleted = recovered.deleted_layers.iter().map(|(_, layer)| *layer);
        state.dropped = deleted.filter(|layer| !reset.contains(layer)).collect();
        state.found = DeletedVolumes::on_disk(
            recovered.heads.iter().map(|(volume, _)| *volume),
            recovered.layers.iter().map(|(_, layer)| *layer),
        );
        let config =
            MemberConfig { disk, admit_all_pgs: false, verify_replicas, copy_window_bytes: 4096 };
        let mut member = Member::new(config, recovered);
        member.set_free_blocks(state.store.free_blocks());
        state.member = Some(member);
        for layer in reset {
            self.member_event(disk, MemberEvent::ResetLayer { layer });
        }
        self.process(peer).deleting.retain(|(of, _)| *of != disk);
        self.counts.recoveries += u64::from(self.meta.services().is_some_and(|s| s.is_set_up));
        self.send_all_views_to_disk(peer, disk);
        if self.process(peer).is_current {
            self.sync_deletions(peer);
        }
        self.set_down(peer, disk, false);
    }
}
