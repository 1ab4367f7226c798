//! A model of the supervisor's health monitor, which marks the peer's disks down when they fail or
//! stall, and back in afterwards.

use std::collections::BTreeSet;

use shoal_meta::local;
use shoal_types::DiskId;

use super::{Continuation, Step};
use crate::context::{Context, ServiceEvent};

#[derive(Default)]
pub struct Health {
    /// Disks for which a change between down and in is being proposed.
    disk_states_in_flight: BTreeSet<DiskId>,
    /// Disks that stay down until their backoff after a stall ends.
    in_backoff: BTreeSet<DiskId>,
}

impl Health {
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
