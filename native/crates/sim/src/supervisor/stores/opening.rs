//! Opens, announces and reformats a peer's stores, in the same order as the supervisor. See
//! `docs/internals/protocol.md`, rule 30 and "Damaged stores".

use shoal_engine::insync::PgRecord;
use shoal_engine::member::{Member, MemberConfig};
use shoal_meta::local::{self, DeletedVolumes, StoreViewTracker};
use shoal_meta::state::{ClusterState, Command, HeldLayers, Rejection};
use shoal_types::DiskId;

use super::Stores;
use crate::Exemption;
use crate::checks::Checks;
use crate::context::{Context, ServiceEvent, uuid_of};
use crate::store::OpenError;
use crate::supervisor::{Answer, Continuation, Step};

/// Delay before a store that could not be announced is reopened.
const REOPEN_DELAY_US: u64 = 400_000;

impl Stores {
    /// Reports the store's replicas to a recovered cluster, which compares them before the store
    /// serves.
    fn report_replicas(&self, disk: DiskId, cx: &Context) -> Option<Step> {
        let state = &cx.disks[&disk];
        let recovered = self.disks.get(&disk)?.opened.as_ref()?;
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
        Some(Step::Propose(command, continuation))
    }

    fn query_position(&mut self, disk: DiskId, cx: &Context) -> Option<Step> {
        let incarnation = cx.read(cx.plan.peer_of(disk), ClusterState::incarnation);
        self.entry(disk).opened_in = incarnation.unwrap_or_default();
        let boot_id = cx.disks[&disk].boot_id;
        // Position 0 is never ahead, so it is rejected, and the rejection has the recorded
        // position.
        announce_position(disk, 0, Continuation::PositionQueried { disk, boot_id })
    }

    fn on_position_queried(
        &mut self,
        disk: DiskId,
        result: Answer,
        checks: &Checks,
        cx: &mut Context,
    ) -> Option<Step> {
        let (position, boot_id) = (cx.disks[&disk].store.position(), cx.disks[&disk].boot_id);
        match result {
            Ok(Err(Rejection::Stale { current, .. })) if current <= position => {
                begin(disk, boot_id, cx)
            }
            Ok(Err(Rejection::InventoryPending { .. })) if cx.keeps_closed(disk) => {
                retry_open(disk, cx)
            }
            // The cluster was recovered and is collecting replica reports.
            Ok(Err(Rejection::InventoryPending { .. })) => self.report_replicas(disk, cx),
            Ok(Err(Rejection::Stale { .. } | Rejection::Invalid { .. })) => {
                cx.note(|| format!("{disk} has an older image"));
                cx.disk(disk).store.close();
                self.mark_unfit(disk, checks, cx)
            }
            _ => retry_open(disk, cx),
        }
    }

    /// Proposes to mark a store as unfit if other members hold its data, and otherwise reverts the
    /// fault. After a first proposal the fault cannot be reverted, because the command may commit
    /// at any time, whatever the reply was.
    fn mark_unfit(&mut self, disk: DiskId, checks: &Checks, cx: &mut Context) -> Option<Step> {
        let state = &cx.disks[&disk];
        let is_final = state.unfit_proposed || state.is_dead || state.is_discarded;
        if !is_final && !checks.may_lose(disk, cx) {
            return self.revert_faults_and_open(disk, cx);
        }
        let peer = cx.plan.peer_of(disk);
        if !are_sources_served(peer, disk, cx) {
            return retry_open(disk, cx);
        }
        cx.disk(disk).unfit_proposed = true;
        let boot_id = cx.disks[&disk].boot_id;
        Some(Step::Propose(Command::MarkStoreUnfit { disk }, Continuation::Unfit { disk, boot_id }))
    }

    /// Reformats the store only after it is durably marked and evicted from all in-sync sets.
    fn on_unfit(&mut self, disk: DiskId, result: Answer, cx: &mut Context) -> Option<Step> {
        let is_last = |state: &ClusterState| local::has_invalid_last_replica(state, disk);
        match result {
            Ok(outcome) if local::is_fully_evicted(&outcome) => reformat(disk, cx),
            Ok(Ok(_)) if cx.read(cx.plan.peer_of(disk), is_last) == Some(true) => {
                self.open_unfit(disk, cx)
            }
            // Other members serve, but the cluster state does not show that yet.
            Ok(Ok(_)) => retry_open(disk, cx),
            // The disk's peer was removed meanwhile.
            Ok(Err(_)) if cx.is_disk_removed(disk) => None,
            Ok(Err(reason)) => {
                cx.fail(format!("{disk} cannot be marked unfit: {reason:?}"));
                None
            }
            Err(_) => retry_open(disk, cx),
        }
    }

    /// Opens an unfit store unchanged. It serves no PG in which it lost writes. A store that cannot
    /// be opened is retried later.
    fn open_unfit(&mut self, disk: DiskId, cx: &mut Context) -> Option<Step> {
        note_last_replicas_lost(disk, cx);
        // An older image was taken from a running store, so discard the operations that were in
        // flight.
        cx.disks.get_mut(&disk).expect("every peer has its disk").store.crash(&mut cx.rng);
        match cx.disk(disk).store.open(disk) {
            Ok(recovered) => {
                let boot_id = cx.disks[&disk].boot_id;
                self.entry(disk).opened = Some(recovered);
                begin(disk, boot_id, cx)
            }
            Err(_) => retry_open(disk, cx),
        }
    }

    /// Reverts the faults of a disk whose replicas are needed, and continues opening it.
    fn revert_faults_and_open(&mut self, disk: DiskId, cx: &mut Context) -> Option<Step> {
        self.entry(disk).opened = Some(cx.revert_faults(disk)?);
        self.query_position(disk, cx)
    }

    /// Opens a store. It is not written to until its log position was compared with the cluster's.
    pub fn open(&mut self, id: DiskId, checks: &Checks, cx: &mut Context) -> Option<Step> {
        match cx.disk(id).store.open(id) {
            Ok(_) if cx.disks[&id].store.may_have_lost_writes() => {
                self.revert_faults_and_open(id, cx)
            }
            Ok(_) if cx.keeps_closed(id) => retry_open(id, cx),
            Ok(recovered) => {
                self.entry(id).opened = Some(recovered);
                self.query_position(id, cx)
            }
            Err(OpenError::OtherDisk { found }) => {
                cx.reject_foreign_store(id, found);
                None
            }
            Err(OpenError::Damaged(reason)) => {
                cx.note(|| format!("{id} is damaged: {reason}"));
                cx.disk(id).store.close();
                self.mark_unfit(id, checks, cx)
            }
        }
    }

    /// Handles the reply to a proposal about a store.
    pub fn on_reply(
        &mut self,
        peer: u64,
        continuation: Continuation,
        result: Answer,
        checks: &Checks,
        cx: &mut Context,
    ) -> Option<Step> {
        match continuation {
            // The member has restarted since the proposal.
            Continuation::ReplicasReported { disk, boot_id }
            | Continuation::PositionQueried { disk, boot_id }
            | Continuation::Announced { disk, boot_id }
            | Continuation::Unfit { disk, boot_id }
                if cx.disks[&disk].boot_id != boot_id =>
            {
                None
            }
            Continuation::ReplicasReported { disk, .. } => match result {
                Ok(Ok(_)) => self.query_position(disk, cx),
                _ => retry_open(disk, cx),
            },
            Continuation::PositionQueried { disk, .. } => {
                self.on_position_queried(disk, result, checks, cx)
            }
            Continuation::Announced { disk, .. } => on_announced(disk, result, cx),
            Continuation::Unfit { disk, .. } => self.on_unfit(disk, result, cx),
            Continuation::Purged { disk, layer } => self.on_purged(peer, disk, layer, cx),
            _ => unreachable!("the proposal does not concern a store"),
        }
    }

    /// Starts the member of an accepted store. Returns `None` if there is none.
    pub fn create_member(&mut self, disk: DiskId, cx: &mut Context) -> Option<()> {
        let (peer, verify_replicas) = (cx.plan.peer_of(disk), cx.plan.verify_replicas);
        let entry = self.entry(disk);
        let mut recovered = entry.opened.take()?;
        recovered.unfit_pgs =
            cx.read(peer, |state| local::invalid_replicas(state, disk)).unwrap_or_default();
        entry.view_tracker = StoreViewTracker::at_start(&recovered.pgs);
        let deleted = recovered.deleted_layers.iter().map(|(_, layer)| *layer);
        entry.dropped = deleted.collect();
        entry.found = DeletedVolumes::on_disk(
            recovered.heads.iter().map(|(volume, _)| *volume),
            recovered.layers.iter().map(|(_, layer)| *layer),
        );
        let config =
            MemberConfig { disk, admit_all_pgs: false, verify_replicas, copy_window_bytes: 4096 };
        let state = cx.disk(disk);
        state.original = None;
        state
            .member
            .insert(Member::new(config, recovered))
            .set_free_blocks(state.store.free_blocks());
        self.peers[peer].deleting.retain(|(of, _)| *of != disk);
        cx.counts.recoveries += u64::from(cx.is_set_up);
        Some(())
    }
}

fn announce_position(disk: DiskId, session: u64, continuation: Continuation) -> Option<Step> {
    let command = Command::AnnounceStore { disk, store: uuid_of(disk), log_position: session };
    Some(Step::Propose(command, continuation))
}

/// Lets the store serve once the cluster has recorded the position of the first record of its
/// run.
fn on_announced(disk: DiskId, result: Answer, cx: &mut Context) -> Option<Step> {
    let session = cx.disks[&disk].store.position();
    match result {
        Ok(outcome) if local::is_announced(&outcome, session) => Some(Step::Serve(disk)),
        _ => retry_open(disk, cx),
    }
}

fn retry_open(disk: DiskId, cx: &mut Context) -> Option<Step> {
    cx.disk(disk).store.close();
    cx.schedule_service_event(cx.plan.peer_of(disk), REOPEN_DELAY_US, ServiceEvent::Open { disk });
    None
}

/// Returns whether each PG of the disk has another source that serves. As in the supervisor,
/// the disk's replicas are only given up then.
fn are_sources_served(peer: u64, disk: DiskId, cx: &Context) -> bool {
    let serves = |one: &DiskId| {
        let (owner, state) = (cx.plan.peer_of(*one), &cx.disks[one]);
        let is_up = cx.is_awake(owner);
        is_up && cx.net.is_connected(peer, owner) && state.member.is_some() && !state.failed
    };
    let pgs = cx.read(peer, |state| local::alternative_sources(state, disk));
    pgs.is_some_and(|pgs| pgs.iter().all(|sources| sources.suffice(|one| serves(&one))))
}

/// Records the PGs that the disk's loss has blocked, because their other members left while the
/// command was in flight.
fn note_last_replicas_lost(disk: DiskId, cx: &mut Context) {
    let is_alone =
        |record: &&PgRecord| record.is_in_sync(disk) && !record.is_served_by(|one| one != disk);
    let blocked: Vec<_> =
        cx.committed.records.values().filter(is_alone).map(|one| one.pg).collect();
    if cx.is_checking_liveness {
        return;
    }
    for pg in blocked {
        if cx.disks[&disk].is_dead && !cx.beyond_redundancy.contains_key(&pg) {
            return cx.fail(format!("{disk} is dead, but is the last in-sync member of {pg}"));
        }
        cx.beyond_redundancy.entry(pg).or_insert(Exemption::LastReplicaLost);
    }
}

fn begin(disk: DiskId, boot_id: u64, cx: &mut Context) -> Option<Step> {
    cx.disk(disk).store.begin();
    let position = cx.disks[&disk].store.position();
    announce_position(disk, position, Continuation::Announced { disk, boot_id })
}

fn reformat(disk: DiskId, cx: &mut Context) -> Option<Step> {
    let peer = cx.plan.peer_of(disk);
    let session = cx.read(peer, |s| s.disks().get(&disk).map(|d| d.log_position));
    let Some(Some(session)) = session else { return retry_open(disk, cx) };
    cx.note(|| format!("{disk} is reformatted"));
    let state = cx.disk(disk);
    state.original = None;
    state.old_image = None;
    state.unfit_proposed = false;
    state.is_dead = false;
    state.is_discarded = false;
    state.store.format(disk, session);
    Some(Step::Open(disk))
}
