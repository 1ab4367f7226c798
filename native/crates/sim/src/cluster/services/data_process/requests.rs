//! Translates the requests of heads and members into calls of their peer's metadata service. It
//! also marks the peer's disks down when they fail or stall, and back in afterwards.

use shoal_engine::head::ReportReason;
use shoal_meta::local;
use shoal_meta::state::{Command, InSyncItem};
use shoal_types::{DiskId, LayerId, PgEpoch, PgId};

use crate::cluster::SimCluster;
use crate::cluster::event::ToCluster;
use crate::cluster::services::ServiceEvent;
use crate::cluster::services::sim_peer::{BarrierPurpose, Continuation};

impl SimCluster {
    pub fn submit_to_service(&mut self, peer: u64, message: ToCluster) {
        match message {
            ToCluster::Report { disk, reason: ReportReason::Full { pg }, .. } => {
                self.give_up_join(peer, disk, pg);
            }
            ToCluster::Report { disk, reason: ReportReason::Behind { pg }, .. } => {
                let command = self.read(peer, |state| local::evict_for_resync(state, disk, pg));
                if let Some(Some(command)) = command {
                    self.propose(peer, command, Continuation::Nothing);
                }
            }
            ToCluster::Report { disk, reason, .. } => self.report(peer, disk, reason),
            ToCluster::Refresh { head, pg, refresh_id } => {
                self.start_barrier(peer, BarrierPurpose::View { head, pg, refresh_id });
            }
            ToCluster::JoinDone { disk, pg, join_at, source, .. } => {
                let item = InSyncItem { pg, disk, join_at, source };
                let command = Command::PgInSync { items: vec![item] };
                self.propose(peer, command, Continuation::Joined(item));
            }
            ToCluster::JoinFailed { disk, pg, reason, .. } if reason.is_persistent() => {
                self.give_up_join(peer, disk, pg);
            }
            ToCluster::JoinFailed { disk, pg, join_at, .. } => {
                let now_ms = self.now_of(peer).boot_ms;
                if self.process(peer).resync_backoff.record_failure((disk, pg), join_at, now_ms) {
                    self.restart_join(peer, disk, pg, join_at);
                }
            }
            ToCluster::ResyncNeeded { disk, replica } => {
                let command = self.read(peer, |s| local::evict_unverified(s, disk, &[replica]));
                if let Some(Some(command)) = command {
                    self.propose(peer, command, Continuation::Nothing);
                }
            }
            ToCluster::Damaged { disk, pg } => {
                let command = self.read(peer, |state| local::rebuild_damaged(state, disk, &[pg]));
                if let Some(Some(command)) = command {
                    self.propose(peer, command, Continuation::Nothing);
                }
            }
            ToCluster::LayerPurged { disk, layer } => self.purged(peer, disk, layer),
            ToCluster::Released { .. } => unreachable!("the sequencer releases heads"),
            ToCluster::DiskOut { disk, for_us } => self.evict_own_disk(peer, disk, for_us),
            ToCluster::Renew { .. } => unreachable!("a metadata service renews its own lease"),
        }
    }

    fn report(&mut self, peer: u64, disk: DiskId, reason: ReportReason) {
        let kind = local::report_kind(reason);
        self.drive(peer, |service, now| service.report(disk, kind, now));
    }

    fn give_up_join(&mut self, peer: u64, disk: DiskId, pg: PgId) {
        if let Some(Some(join_at)) = self.read(peer, |state| local::join_epoch(state, disk, pg)) {
            self.cancel_join(peer, disk, pg, join_at);
        }
    }

    pub fn cancel_join(&mut self, peer: u64, disk: DiskId, pg: PgId, join_at: PgEpoch) {
        let cancel = self.read(peer, |state| local::cancel_join(state, disk, pg, join_at));
        if let Some(Some(command)) = cancel {
            self.propose(peer, command, Continuation::Cancelled { disk, pg, join_at });
        }
    }

    pub fn purged(&mut self, peer: u64, disk: DiskId, layer: LayerId) {
        let report = self.read(peer, |state| local::purge_report(state, layer, vec![disk]));
        if let Some(Some(command)) = report {
            self.propose(peer, command, Continuation::Purged { disk, layer });
        }
    }

    /// Reports a failed or stalled disk, and then marks it down so that no join starts on it. The
    /// report comes first because writes wait for the eviction.
    fn evict_own_disk(&mut self, peer: u64, disk: DiskId, for_us: u64) {
        if !self.peers[peer as usize].alive {
            return;
        }
        self.report(peer, disk, ReportReason::StoreFenced);
        self.set_down(peer, disk, true);
        if for_us > 0 && self.process(peer).in_backoff.insert(disk) {
            self.schedule_service_event(peer, for_us, ServiceEvent::BackoffEnded { disk });
        }
    }

    pub fn set_down(&mut self, peer: u64, disk: DiskId, is_down: bool) {
        let command = self.read(peer, |state| local::set_down(state, disk, is_down));
        let Some(Some(command)) = command else { return };
        if self.process(peer).disk_states_in_flight.insert(disk) {
            self.propose(peer, command, Continuation::DiskStateSet { disk });
        }
    }

    /// Corrects the committed state of the peer's disks. An earlier proposal may have been lost, or
    /// committed after a later one.
    pub fn sync_disk_states(&mut self, peer: u64) {
        for disk in self.plan.disks_of(peer) {
            let is_out = self.disks[&disk].failed || self.process(peer).in_backoff.contains(&disk);
            if is_out || self.disks[&disk].member.is_some() {
                self.set_down(peer, disk, is_out);
            }
        }
    }

    /// Marks a disk as in after its backoff, or extends the backoff if it has stalled again.
    pub fn end_backoff(&mut self, peer: u64, disk: DiskId) {
        let until = self.disks[&disk].stalled_until_us;
        if until > self.now_us {
            return self.schedule_service_event(
                peer,
                until - self.now_us,
                ServiceEvent::BackoffEnded { disk },
            );
        }
        self.process(peer).in_backoff.remove(&disk);
        self.set_down(peer, disk, false);
    }
}
