//! Handles the notifications of a peer's metadata service in order: state changes, lease updates,
//! and the replies to proposals and read barriers.

use shoal_engine::head::HeadEvent;
use shoal_meta::local::{self, Input, VolumeInput};
use shoal_meta::service::Unavailable;
use shoal_meta::state::{ClusterState, Command, InSyncItem, JoinItem, Outcome};
use shoal_types::{DiskId, LayerId, PgEpoch, PgId, mutant};

use crate::cluster::SimCluster;
use crate::cluster::services::ServiceEvent;
use crate::cluster::services::sim_peer::{BarrierPurpose, Continuation, Notification};

impl SimCluster {
    pub fn handle_notifications(&mut self, peer: u64) {
        let stall_us = self.process(peer).stalled_until_us.saturating_sub(self.now_us);
        if stall_us > 0 {
            return self.schedule_service_event(peer, stall_us, ServiceEvent::Notifications);
        }
        self.process(peer).notifications_due = false;
        let mut all = std::mem::take(&mut self.process(peer).notifications);
        while let Some(notification) = all.pop_front() {
            match notification {
                Notification::StateChanged => self.sync_state(peer),
                Notification::Lease { until_ms } => {
                    self.send_to_heads(peer, HeadEvent::Lease { valid_until_us: until_ms * 1000 });
                }
                Notification::ProposalDone { continuation, result } => {
                    self.run_continuation(peer, continuation, result)
                }
                Notification::Volume(volume, input) => {
                    self.sequence(peer, Input::Volume(volume, input))
                }
                Notification::BarrierDone { purpose, is_newest } => {
                    self.on_barrier_done(peer, purpose, is_newest)
                }
            }
        }
    }

    fn run_continuation(
        &mut self,
        peer: u64,
        continuation: Continuation,
        result: Result<Outcome, Unavailable>,
    ) {
        match continuation {
            Continuation::Nothing | Continuation::Admitted => {}
            Continuation::Volume(volume, purpose) => {
                let result = result.map_err(|error| format!("{error:?}"));
                self.on_answered(peer, volume, purpose, result);
            }
            Continuation::Joined(item) => self.on_joined(peer, item, result),
            // The member has restarted since the proposal.
            Continuation::ReplicasReported { disk, boot_id }
            | Continuation::PositionQueried { disk, boot_id }
            | Continuation::Announced { disk, boot_id }
            | Continuation::Unfit { disk, boot_id }
                if self.disks[&disk].boot_id != boot_id => {}
            Continuation::ReplicasReported { disk, .. } => self.on_replicas_reported(disk, result),
            Continuation::PositionQueried { disk, .. } => self.on_position_queried(disk, result),
            Continuation::Announced { disk, .. } => self.on_announced(disk, result),
            Continuation::Unfit { disk, .. } => self.on_unfit(disk, result),
            Continuation::Purged { disk, layer } => self.on_purged(peer, disk, layer),
            Continuation::DiskStateSet { disk } => {
                self.process(peer).disk_states_in_flight.remove(&disk);
                if result.is_err() {
                    self.sync_disk_states(peer);
                }
            }
            Continuation::Restarted { disk, pg, join_at } => {
                mutant!(JoinRestartedOnce => return);
                self.restart_join(peer, disk, pg, join_at);
            }
            Continuation::Cancelled { disk, pg, join_at } => {
                self.cancel_join(peer, disk, pg, join_at)
            }
            Continuation::Emptied(item) => self.restart_abandoned(item),
            Continuation::Left => self.on_left(peer),
            Continuation::DiskRemoved { disk } => self.on_disk_removed(disk, result),
            // The next tick checks the state, and repeats the command if it did not commit.
            Continuation::Returned => self.process(peer).is_returning = false,
        }
    }

    fn on_barrier_done(&mut self, peer: u64, purpose: BarrierPurpose, is_newest: bool) {
        match purpose {
            BarrierPurpose::Startup => self.on_startup_barrier(peer, is_newest),
            // Recovery is refused while a quorum exists. Otherwise it ends the process, so it runs
            // as a separate event after the remaining notifications.
            BarrierPurpose::Recover if is_newest => {}
            BarrierPurpose::Recover => self.schedule_service_event(peer, 0, ServiceEvent::Recover),
            BarrierPurpose::View { head, pg, refresh_id } => {
                let volume = self.heads.get(&head).map(|head| head.volume);
                if is_newest
                    && let Some(volume) = volume
                    && let Some(key) = self.process(peer).heads.key_of(head)
                {
                    let passed = VolumeInput::ViewBarrier { key, pg, refresh_id };
                    self.sequence(peer, Input::Volume(volume, passed));
                }
            }
        }
    }

    /// Repeats `PgInSync` until the cluster replies, and restarts a resync that the cluster did not
    /// accept (rule 26).
    fn on_joined(&mut self, peer: u64, item: InSyncItem, result: Result<Outcome, Unavailable>) {
        match result {
            Ok(Ok(_)) => self.restart_join(peer, item.disk, item.pg, item.join_at),
            Ok(Err(_)) => {}
            Err(_) if self.read(peer, |s| local::is_joining(s, &item)) == Some(true) => {
                let items = vec![item];
                self.propose(peer, Command::PgInSync { items }, Continuation::Joined(item));
            }
            Err(_) => {}
        }
    }

    /// Requests a new join epoch (rule 25). It repeats until the old join is gone from the state,
    /// because a concurrent change of the PG makes the command fail.
    pub fn restart_join(&mut self, peer: u64, disk: DiskId, pg: PgId, join_at: PgEpoch) {
        let again = self.read(peer, |state| local::restart_join(state, disk, pg, join_at));
        if let Some(Some(command)) = again {
            self.propose(peer, command, Continuation::Restarted { disk, pg, join_at });
        }
    }

    /// Reports that a disk was emptied for an abandoned PG, until the state shows it (rule 40).
    pub fn restart_abandoned(&mut self, item: JoinItem) {
        let peer = self.plan.peer_of(item.disk);
        if let Some(Some(command)) = self.read(peer, |state| local::restart_pg(state, item)) {
            self.propose(peer, command, Continuation::Emptied(item));
        }
    }

    pub fn restart_due_joins(&mut self, peer: u64) {
        let now_ms = self.now_of(peer).boot_ms;
        for (disk, pg, join_at) in self.process(peer).resync_backoff.take_due(now_ms) {
            self.restart_join(peer, disk, pg, join_at);
        }
    }

    fn on_purged(&mut self, peer: u64, disk: DiskId, layer: LayerId) {
        let is_forgotten = |state: &ClusterState| {
            state
                .volumes()
                .values()
                .flat_map(|volume| volume.stored_layers())
                .all(|other| other != layer)
        };
        if self.read(peer, is_forgotten) == Some(true) {
            self.forget_layer(peer, layer);
        } else if self.read(peer, |state| local::must_purge_layer(state, disk, layer)) == Some(true)
        {
            self.purged(peer, disk, layer);
        } else if self.process(peer).deleting.remove(&(disk, layer)) {
            // If the cluster waits for this disk again, the deletion and its confirmation are
            // repeated.
            self.disk(disk).dropped.insert(layer);
        }
    }
}
