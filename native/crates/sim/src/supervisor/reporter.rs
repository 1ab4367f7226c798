//! Translates the requests of a peer's heads and members into commands, and repeats those until the
//! cluster state shows them. It also marks the peer's disks down when they fail or stall, and back
//! in afterwards.

use std::collections::BTreeSet;

use shoal_engine::head::ReportReason;
use shoal_meta::local::{self, ResyncBackoff};
use shoal_meta::state::{Command, InSyncItem, JoinItem};
use shoal_types::{DiskId, LayerId, PgEpoch, PgId};

use super::{Answer, Continuation, Step};
use crate::context::{Context, ServiceEvent, ToCluster};

#[derive(Default)]
pub struct Reporter {
    /// Disks for which a change between down and in is being proposed.
    disk_states_in_flight: BTreeSet<DiskId>,
    /// Disks that stay down until their backoff after a stall ends.
    in_backoff: BTreeSet<DiskId>,
    resync_backoff: ResyncBackoff,
}

impl Reporter {
    pub fn set_down(
        &mut self,
        peer: u64,
        disk: DiskId,
        is_down: bool,
        cx: &Context,
    ) -> Option<Step> {
        let command = cx.read(peer, |state| local::set_down(state, disk, is_down))??;
        let is_first = self.disk_states_in_flight.insert(disk);
        is_first.then_some(Step::Propose(command, Continuation::DiskStateSet { disk }))
    }

    /// Marks a disk as in after its backoff, or extends the backoff if it has stalled again.
    pub fn end_backoff(&mut self, peer: u64, disk: DiskId, cx: &mut Context) -> Option<Step> {
        let stall_us = cx.disks[&disk].stalled_until_us.saturating_sub(cx.now_us);
        if stall_us > 0 {
            cx.schedule_service_event(peer, stall_us, ServiceEvent::BackoffEnded { disk });
            return None;
        }
        self.in_backoff.remove(&disk);
        self.set_down(peer, disk, false, cx)
    }

    pub fn on_request(&mut self, peer: u64, message: ToCluster, cx: &Context) -> Option<Step> {
        let command = match message {
            ToCluster::Report { disk, reason: ReportReason::Full { pg }, .. } => {
                return give_up_join(peer, disk, pg, cx);
            }
            ToCluster::JoinDone { disk, pg, join_at, source, .. } => {
                return Some(report_joined(InSyncItem { pg, disk, join_at, source }));
            }
            ToCluster::JoinFailed { disk, pg, reason, .. } if reason.is_persistent() => {
                return give_up_join(peer, disk, pg, cx);
            }
            ToCluster::JoinFailed { disk, pg, join_at, .. } => {
                let now_ms = cx.now_of(peer).boot_ms;
                let is_due = self.resync_backoff.record_failure((disk, pg), join_at, now_ms);
                return if is_due { restart_join(peer, disk, pg, join_at, cx) } else { None };
            }
            ToCluster::LayerPurged { disk, layer } => return purged(peer, disk, layer, cx),
            ToCluster::Report { disk, reason: ReportReason::Behind { pg }, .. } => {
                cx.read(peer, |state| local::evict_for_resync(state, disk, pg))
            }
            ToCluster::ResyncNeeded { disk, replica } => {
                cx.read(peer, |state| local::evict_unverified(state, disk, &[replica]))
            }
            ToCluster::Damaged { disk, pg } => {
                cx.read(peer, |state| local::rebuild_damaged(state, disk, &[pg]))
            }
            _ => unreachable!("the metadata service or the sequencer handles {message:?}"),
        };
        Some(Step::Propose(command??, Continuation::Nothing))
    }

    /// Returns the failed joins whose backoff has ended.
    pub fn take_due_joins(&mut self, peer: u64, cx: &Context) -> Vec<(DiskId, PgId, PgEpoch)> {
        self.resync_backoff.take_due(cx.now_of(peer).boot_ms)
    }

    pub fn on_disk_state_set(&mut self, disk: DiskId) {
        self.disk_states_in_flight.remove(&disk);
    }

    /// Corrects the committed state of a disk. An earlier proposal may have been lost, or committed
    /// after a later one.
    pub fn correct_disk_state(&mut self, peer: u64, disk: DiskId, cx: &Context) -> Option<Step> {
        let is_out = cx.disks[&disk].failed || self.in_backoff.contains(&disk);
        let is_known = is_out || cx.disks[&disk].member.is_some();
        if is_known { self.set_down(peer, disk, is_out, cx) } else { None }
    }

    pub fn begin_backoff(&mut self, peer: u64, disk: DiskId, for_us: u64, cx: &mut Context) {
        if for_us > 0 && self.in_backoff.insert(disk) {
            cx.schedule_service_event(peer, for_us, ServiceEvent::BackoffEnded { disk });
        }
    }
}

/// Repeats `PgInSync` until the cluster replies, and restarts a resync that the cluster did not
/// accept (rule 26).
pub fn on_joined(peer: u64, item: InSyncItem, result: Answer, cx: &Context) -> Option<Step> {
    match result {
        Ok(Ok(_)) => restart_join(peer, item.disk, item.pg, item.join_at, cx),
        Ok(Err(_)) => None,
        Err(_) => {
            cx.read(peer, |state| local::is_joining(state, &item))?.then(|| report_joined(item))
        }
    }
}

/// Requests a new join epoch (rule 25). It repeats until the old join is gone from the state,
/// because a concurrent change of the PG makes the command fail.
pub fn restart_join(
    peer: u64,
    disk: DiskId,
    pg: PgId,
    join_at: PgEpoch,
    cx: &Context,
) -> Option<Step> {
    let command = cx.read(peer, |state| local::restart_join(state, disk, pg, join_at))??;
    Some(Step::Propose(command, Continuation::Restarted { disk, pg, join_at }))
}

fn give_up_join(peer: u64, disk: DiskId, pg: PgId, cx: &Context) -> Option<Step> {
    let join_at = cx.read(peer, |state| local::join_epoch(state, disk, pg))??;
    cancel_join(peer, disk, pg, join_at, cx)
}

pub fn cancel_join(
    peer: u64,
    disk: DiskId,
    pg: PgId,
    join_at: PgEpoch,
    cx: &Context,
) -> Option<Step> {
    let command = cx.read(peer, |state| local::cancel_join(state, disk, pg, join_at))??;
    Some(Step::Propose(command, Continuation::Cancelled { disk, pg, join_at }))
}

/// Reports that a disk was emptied for an abandoned PG, until the state shows it (rule 40).
pub fn restart_abandoned(peer: u64, item: JoinItem, cx: &Context) -> Option<Step> {
    let command = cx.read(peer, |state| local::restart_pg(state, item))??;
    Some(Step::Propose(command, Continuation::Emptied(item)))
}

pub fn purged(peer: u64, disk: DiskId, layer: LayerId, cx: &Context) -> Option<Step> {
    let command = cx.read(peer, |state| local::purge_report(state, layer, vec![disk]))??;
    Some(Step::Propose(command, Continuation::Purged { disk, layer }))
}

fn report_joined(item: InSyncItem) -> Step {
    Step::Propose(Command::PgInSync { items: vec![item] }, Continuation::Joined(item))
}
