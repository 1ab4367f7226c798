//! The operator's review of a cluster recovery (rules 37 to 39): it adopts a newer state or
//! finishes the recovery.

use shoal_meta::state::{ClusterState, Command, Volume};
use shoal_types::{PeerId, VolumeId};

use super::Recovery;
use crate::cluster::SimCluster;
use crate::context::{Context, ServiceEvent, number_of};
use crate::operator::Operator;

impl Recovery {
    /// Runs in each reconciliation pass.
    pub fn review_recovery(
        &mut self,
        operator: &mut Operator,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) {
        clear_vanished_volumes(operator, cluster, cx);
        let of = |state: &ClusterState| Some((state.incarnation(), state.review()?.clone()));
        let Some((incarnation, found)) = cx.newest(of).flatten() else { return };

        if incarnation < self.incarnation || self.is_under_way() {
            return;
        }
        let newest = found.newer.iter().max_by_key(|newer| newer.index).map(|newer| newer.peer);
        let is_undecided = self.finishing < incarnation && !self.is_adopting;
        if is_undecided && (cx.healing || cx.rng.percent(if newest.is_some() { 20 } else { 1 })) {
            if newest.is_some() && cx.rng.percent(70) {
                self.is_adopting = true;
            } else {
                self.finishing = incarnation;
            }
        }
        if self.is_adopting
            && let Some(peer) = newest
        {
            self.adopt_state_of(peer, cx);
        } else if self.finishing == incarnation {
            let (peer, findings) = (cx.random_peer(), found.findings());
            cluster.propose(peer, Command::FinishRecovery { findings }, cx);
        }
    }

    fn adopt_state_of(&mut self, peer: PeerId, cx: &mut Context) {
        let peer = number_of(peer);
        if cx.is_awake(peer) && self.has_declined(peer, cx) {
            cx.schedule_service_event(peer, 0, ServiceEvent::Recover);
        } else if cx.rng.percent(2) {
            // The peer may have lost that state in a crash.
            self.is_adopting = false;
        }
    }

    /// Returns whether the operator wants to recover from `peer`, which has a newer state.
    pub fn is_adopted(&self, peer: u64, cx: &Context) -> bool {
        self.is_adopting && self.has_declined(peer, cx)
    }

    fn has_declined(&self, peer: u64, cx: &Context) -> bool {
        let newest = self.incarnation;
        let service = cx.nodes[peer].service.as_ref();
        service.is_some_and(|service| service.declined_incarnation() == Some(newest))
    }
}

/// Deletes the forfeited volumes that have vanished (rule 39). Any other was never written, which
/// its history checks once it reads as zeros.
fn clear_vanished_volumes(operator: &mut Operator, cluster: &mut SimCluster, cx: &mut Context) {
    let vanished = |state: &ClusterState| {
        let has_vanished = |volume: &&Volume| !state.losses().of(volume.lineage).is_empty();
        state.volumes().values().filter(has_vanished).map(|volume| volume.id).collect::<Vec<_>>()
    };
    // An abandoned PG has lost ranges too.
    let has_abandoned = cx.counts.faults.contains_key("abandoned PG");
    if !cx.plan.scenario.recovers || cx.is_checking_liveness || has_abandoned {
        return;
    }
    for volume in cx.newest(vanished).unwrap_or_default() {
        cluster.propose_anywhere(Command::ClearLoss { volume }, cx);
        if cluster.checks.guarantees.review.is_forfeited(volume, cx) {
            cluster.checks.guarantees.losses.add_cleared(volume, cluster.checks.histories.now());
            operator.delete(volume);
        }
    }
    // A deleted parent is not listed above, but the reads of its clones fail too.
    for volume in cx.newest(clones_of_vanished).unwrap_or_default() {
        if cluster.checks.guarantees.review.is_forfeited(volume, cx) {
            operator.delete(volume);
        }
    }
}

/// Returns the volumes that descend from one that is deleted, and has vanished.
fn clones_of_vanished(state: &ClusterState) -> Vec<VolumeId> {
    let has_vanished = |id| {
        let parent = state.volumes().get(&id);
        parent.is_some_and(|one| !one.is_active() && !state.losses().of(one.lineage).is_empty())
    };
    let descends =
        |volume: &&Volume| state.volumes().ancestors(volume).any(|one| has_vanished(one.volume));
    state.volumes().values().filter(descends).map(|volume| volume.id).collect()
}
