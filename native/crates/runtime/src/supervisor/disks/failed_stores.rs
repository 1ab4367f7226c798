//! Reports stores whose data is inaccessible to the cluster, so that no head waits for them.
//!
//! A report evicts the disk from its PGs at once. If the store has not served since this process
//! started, it may merely be late after a power failure of the whole cluster, and the members that
//! would remain in sync may never return. Such a store is reported only once other replicas of all
//! its PGs are reachable.

use shoal_engine::head::ReportReason;
use shoal_meta::local;
use shoal_meta::state::ClusterState;

use super::health::HealthMonitor;
use super::registration::SourceProbe;
use super::{DiskEvent, Stores};
use crate::os::clock;
use crate::supervisor::Context;

/// The delay before the other replicas are probed again.
const PROBE_INTERVAL_MS: u64 = 2_000;

/// Tracks whether one store is lost, and whether that has been reported.
#[derive(Default)]
pub(super) struct LossTracker {
    /// `None` unless an attempt to open the store showed that its data is inaccessible.
    loss: Option<Loss>,
    /// The store has served since this process started, or other replicas of its data have.
    is_replaceable: bool,
}

enum Loss {
    Unreported,
    /// The other replicas are being probed.
    Probing,
    /// Some PG had no other reachable replica.
    SourcesMissing {
        retry_at_ms: u64,
    },
    Reported,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Probe,
    Report,
}

impl LossTracker {
    pub fn is_lost(&self) -> bool {
        self.loss.is_some()
    }

    pub fn on_opened(&mut self) {
        *self = Self { loss: None, is_replaceable: true };
    }

    pub fn on_lost(&mut self) {
        if !matches!(self.loss, Some(Loss::Probing | Loss::SourcesMissing { .. })) {
            self.loss = Some(Loss::Unreported);
        }
    }

    /// Returns the step that is due. A loss is reported again if the cluster has the disk up, which
    /// happens when the disk was given up with its peer and then readmitted with it.
    fn next_step(&mut self, is_up: bool, now_ms: u64) -> Option<Step> {
        let is_due = match self.loss.as_ref()? {
            Loss::Unreported => true,
            Loss::Probing => false,
            Loss::SourcesMissing { retry_at_ms } => *retry_at_ms <= now_ms,
            Loss::Reported => is_up,
        };
        let (next, step) = if self.is_replaceable {
            (Loss::Reported, Step::Report)
        } else {
            (Loss::Probing, Step::Probe)
        };
        is_due.then(|| {
            self.loss = Some(next);
            step
        })
    }

    fn on_probed(&mut self, all_have_sources: bool, now_ms: u64) {
        self.is_replaceable |= all_have_sources;
        // The store may have opened during the probe.
        if matches!(self.loss, Some(Loss::Probing)) {
            self.loss = Some(if all_have_sources {
                Loss::Unreported
            } else {
                Loss::SourcesMissing { retry_at_ms: now_ms + PROBE_INTERVAL_MS }
            });
        }
    }
}

/// Takes the next step for each lost store. The cluster state must be current.
pub(super) fn report(context: &Context, stores: &mut Stores, health: &mut HealthMonitor) {
    let now_ms = clock::now_ms();
    for (disk, entry) in stores.iter_mut().filter(|(_, entry)| entry.loss().is_lost()) {
        let is_up = |state: &ClusterState| local::set_down(state, disk, true).is_some();
        match entry.loss_mut().next_step(context.meta.read(is_up) == Some(true), now_ms) {
            Some(Step::Probe) => SourceProbe::start(context, disk, DiskEvent::LostStoreProbed),
            Some(Step::Report) => context.meta.report(disk, ReportReason::StoreFenced),
            None => continue,
        }
        // Marking the disk down evicts it from no PG, but lets the cluster replace it in time.
        health.set_down(disk, true);
    }
}

pub(super) fn on_probed(context: &Context, probe: &SourceProbe, stores: &mut Stores) {
    if let Some(entry) = stores.get_mut(probe.disk()) {
        entry.loss_mut().on_probed(probe.check(context).is_ok(), clock::now_ms());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_that_never_served_is_reported_only_once_other_replicas_do() {
        let mut tracker = LossTracker::default();
        assert_eq!(tracker.next_step(true, 0), None, "the store is not lost");
        tracker.on_lost();
        assert_eq!(tracker.next_step(true, 1_000), Some(Step::Probe));
        tracker.on_lost();
        assert_eq!(tracker.next_step(true, 1_500), None, "one probe at a time");
        tracker.on_probed(false, 2_000);
        tracker.on_lost();
        assert_eq!(tracker.next_step(true, 2_500), None, "the other replicas do not serve yet");
        assert_eq!(tracker.next_step(true, 2_000 + PROBE_INTERVAL_MS), Some(Step::Probe));
        tracker.on_probed(true, 5_000);
        assert_eq!(tracker.next_step(true, 5_000), Some(Step::Report));
    }

    #[test]
    fn a_store_that_opened_during_the_probe_is_not_reported() {
        let mut tracker = LossTracker::default();
        tracker.on_lost();
        assert_eq!(tracker.next_step(true, 0), Some(Step::Probe));
        tracker.on_opened();
        tracker.on_probed(true, 1_000);
        assert_eq!(tracker.next_step(true, 1_000), None);
    }

    #[test]
    fn a_lost_store_is_reported_again_when_the_cluster_has_its_disk_up() {
        let mut tracker = LossTracker { loss: None, is_replaceable: true };
        tracker.on_lost();
        // The disk is given up with its peer, readmitted with it, and then marked down.
        let steps = [false, false, true, false, false].map(|is_up| tracker.next_step(is_up, 0));
        let reported = steps.map(|step| step == Some(Step::Report));
        assert_eq!(reported, [true, false, true, false, false]);
    }
}
