//! Loss of the voters, followed by `shoal cluster recover`. A majority of the voters permanently
//! lose their logs, and the operator recovers the cluster from a survivor, in the same steps as the
//! supervisor. The other peers must adopt the new incarnation by themselves.
//!
//! If all peers lose their state, the cluster continues from the newest one on its disks. Unlike with
//! `--from-disks`, the peers keep their identities.

mod late_disks;

use std::collections::{BTreeMap, BTreeSet};

use shoal_meta::log_store::MemDir;
use shoal_meta::service::{MetaService, RecoveryBase};
use shoal_meta::state::ClusterState;
use shoal_types::DiskId;

use super::Operator;
use super::commands::{eviction, key};
use super::splits::fault_split;
use crate::checks::{Checks, check_epochs_are_new};
use crate::cluster::{BarrierPurpose, SimCluster};
use crate::context::{Context, Event, id_of};
use crate::store::SavedCopy;
use late_disks::treat_closed_disks;

/// Maximum number of times that one run loses its voters.
const LOSSES_MAX: u64 = 3;
/// Maximum time for which the spared peer is partitioned before the loss.
const PARTITION_US_MAX: u64 = 4_000_000;
/// Extra partition time, longer than the interval between two reconciliation passes.
const PARTITION_MARGIN_US: u64 = 100_000;
/// An aimed split begins at most this long before the loss, so that no store has saved it in a state.
const SPLIT_LEAD_US: u64 = 150_000;
/// Maximum time until the control process restarts a data process that has exited.
const RESTART_US_MAX: u64 = 500_000;
/// Time after which the operator retries a recovery that has not happened.
const RETRY_US: u64 = 3_000_000;

#[derive(Debug, Default)]
pub struct Recovery {
    losses: u64,
    /// The time of the next loss, and the peer that it spares.
    due: Option<(u64, u64)>,
    /// The peer outside Raft from which the operator recovers after a loss among learners.
    outsider: Option<u64>,
    /// Peers that lost their logs; cleared by the recovery.
    lost: BTreeSet<u64>,
    /// The time at which the operator next attempts a recovery.
    attempt_at_us: u64,
    /// The newest incarnation of the cluster.
    incarnation: u32,
    /// The log index on each disk when the last attempt began.
    saved_at_attempt: BTreeMap<DiskId, u64>,
    /// The disks for whose sake a recovery was refused. The operator always overrides that.
    overridden: BTreeSet<DiskId>,
}

impl Recovery {
    pub fn new() -> Self {
        Self { incarnation: 1, ..Self::default() }
    }

    pub fn is_under_way(&self) -> bool {
        self.due.is_some() || !self.lost.is_empty()
    }

    /// Schedules the loss of the voters. One peer is spared, and it may be partitioned beforehand
    /// so that it misses the last commits.
    /// Returns the time of the loss, until which the control plane must not undo the evictions.
    pub fn fault_lost_voters(
        &mut self,
        operator: &mut Operator,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) -> Option<u64> {
        let may = !self.is_under_way() && self.losses < LOSSES_MAX;
        let spared = cx.random_peer();
        let voters = cx.voters();
        if !may || !cx.has_one_incarnation() || voters == [spared] {
            return None;
        }
        let after = if cx.rng.percent(70) { cx.rng.range(200_000, PARTITION_US_MAX) } else { 0 };
        for other in (0..cx.plan.peers).filter(|p| *p != spared && after > 0) {
            cx.cut(spared, other, after + PARTITION_MARGIN_US);
            cx.cut(other, spared, after + PARTITION_MARGIN_US);
        }
        if after > 0 {
            evict_unseen_by(spared, cluster, cx);
            operator.propose_unused_volume((spared + 1) % cx.plan.peers, cluster, cx);
        }
        let due_us = cx.now_us + after;
        self.losses += 1;
        self.due = Some((due_us, spared));
        self.outsider = None;
        cluster.checks.guarantees.set_loss_under_way(true);
        Some(due_us)
    }

    /// Destroys the logs, provided that the spared peer has the state on disk and so survives a
    /// crash.
    fn lose_voters(&mut self, spared: u64, cluster: &mut SimCluster, cx: &mut Context) {
        let lost = match (self.has_durable_state(spared, cx), self.outsider) {
            (false, _) => Vec::new(),
            (true, Some(_)) => cx.voters(),
            (true, None) => choose_lost(spared, cx),
        };
        if lost.is_empty() {
            return;
        }
        cx.note(|| format!("peers {lost:?} lose their logs; peer {spared} is spared"));
        let returns = cx.plan.has_hard_recoveries && cx.rng.percent(70);
        cx.kept_off = if returns { lost.first().copied() } else { None };
        let saved = cx.plan.disks_of(spared).into_iter().filter_map(|disk| intact_state(disk, cx));
        let has_disk_state = saved.map(|state| state.incarnation()).max() == Some(self.incarnation);
        if cx.plan.has_hard_recoveries && has_disk_state && cx.rng.percent(25) {
            cx.note(|| "all peers lose their state".to_owned());
            (0..cx.plan.peers).for_each(|peer| self.lose_metadata(peer, true, cluster, cx));
        } else {
            lost.into_iter().for_each(|peer| self.lose_metadata(peer, false, cluster, cx));
        }
        let after = cx.rng.range(100_000, 8_000_000);
        self.attempt_at_us = cx.now_us + after;
    }

    /// Returns whether the peer has a state of the newest incarnation in its log or its cache.
    fn has_durable_state(&self, peer: u64, cx: &Context) -> bool {
        let node = &cx.nodes[peer];
        // A new learner has a Raft node before its log holds a state.
        let service = node.service.as_ref();
        let votes = service.is_some_and(|one| one.node().is_some() && one.is_state_logged());
        let kept = node.cached_state.as_ref().and_then(|bytes| ClusterState::decode(bytes).ok());
        let kept = kept.map(|state| state.incarnation());
        let incarnation = if votes { cx.read(peer, ClusterState::incarnation) } else { kept };
        incarnation == Some(self.incarnation)
    }

    fn lose_metadata(
        &mut self,
        peer: u64,
        loses_cache: bool,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) {
        if cx.kept_off == Some(peer) {
            if cx.peers[peer].alive {
                cluster.crash_peer(peer, cx);
            }
            self.lost.insert(peer);
            return;
        }
        if cx.peers[peer].alive {
            cluster.crash_for(peer, 1_000, 10_000_000, cx);
        }
        let forgets_all = loses_cache || cx.rng.percent(50);
        let node = &mut cx.nodes[peer];
        node.dir = MemDir::new();
        node.cached_state.take_if(|_| forgets_all);
        self.lost.insert(peer);
    }

    /// Runs in each reconciliation pass: triggers a loss that is due, and attempts the recovery.
    pub fn advance(&mut self, operator: &mut Operator, cluster: &mut SimCluster, cx: &mut Context) {
        if !self.is_under_way() {
            treat_closed_disks(&self.overridden, operator, cluster, cx);
        }
        let now_us = cx.now_us;
        let healing = cx.healing;

        self.due.take_if(|_| healing);
        if cx.plan.aims_losses {
            self.aim_loss(cluster, cx);
        }
        if let Some((_, spared)) = self.due.take_if(|(due_us, _)| *due_us <= now_us) {
            self.lose_voters(spared, cluster, cx);
        }
        if healing {
            self.end_harmless_loss(cx);
        }
        cluster.checks.guarantees.set_loss_under_way(self.is_under_way());

        if self.lost.is_empty() || self.attempt_at_us > now_us {
            return;
        }
        if self.lost.len() as u64 == cx.plan.peers {
            self.recover_from_disks(cluster, cx);
        } else if let Some(survivor) = self.choose_survivor(cx) {
            self.attempt_at_us = now_us + RETRY_US;
            let index = |disk: &DiskId| Some((*disk, intact_state(*disk, cx)?.index()));
            self.saved_at_attempt = cx.disks.keys().filter_map(index).collect();
            cluster.drive(survivor, cx, MetaService::begin_survey);
            cluster.start_barrier(survivor, BarrierPurpose::Recover, cx);
        }
    }

    /// Splits the PGs just before a loss, or begins one while the only voter has several learners.
    fn aim_loss(&mut self, cluster: &mut SimCluster, cx: &mut Context) {
        if let Some((due_us, _)) = self.due {
            let is_near = due_us > cx.now_us && due_us - cx.now_us <= SPLIT_LEAD_US;
            if is_near && cx.plan.split_weight > 0 {
                fault_split(cluster, cx);
            }
            return;
        }
        // One loss may follow the other faults, whose restarts would hide a learner that is stuck.
        let losses_max = LOSSES_MAX + u64::from(cx.healing);
        if self.is_under_way() || self.losses >= losses_max || !cx.has_one_incarnation() {
            return;
        }
        let has_log = |peer: &u64| {
            let service = cx.nodes[*peer].service.as_ref();
            service.is_some_and(|one| one.node().is_some() && one.is_state_logged())
        };
        let (members, others): (Vec<u64>, Vec<u64>) = (0..cx.plan.peers).partition(has_log);
        if let ([voter], 3..) = (&cx.voters()[..], members.len())
            && let Some(&spared) = others.iter().find(|peer| *peer != voter)
            && (cx.healing || cx.rng.percent(20))
        {
            cx.counts.add_fault("loss among learners");
            self.losses = if cx.healing { losses_max } else { self.losses + 1 };
            self.due = Some((cx.now_us, spared));
            self.outsider = Some(spared);
        }
    }

    /// Ends a loss that the quorum has survived, because a change of the voters was in flight, and
    /// starts the peer that was kept off. No recovery is possible or needed then.
    fn end_harmless_loss(&mut self, cx: &mut Context) {
        let voters = cx.voters();
        if !voters.is_empty() && voters.iter().all(|voter| !self.lost.contains(voter)) {
            self.lost.clear();
            if let Some(peer) = cx.kept_off.take() {
                cx.schedule(0, Event::Restart { peer });
            }
        }
    }

    /// Picks a running survivor that knows of all earlier recoveries. It need not have the newest state.
    fn choose_survivor(&self, cx: &mut Context) -> Option<u64> {
        let prefers_oldest = cx.plan.has_hard_recoveries && cx.rng.percent(50);
        let survivors = (0..cx.plan.peers).filter(|p| !self.lost.contains(p) && cx.is_awake(*p));
        let survivors = survivors.filter(|peer| self.outsider.is_none_or(|one| one == *peer));
        let is_newest =
            |peer: &u64| cx.read(*peer, ClusterState::incarnation) == Some(self.incarnation);
        let survivors = survivors.filter(is_newest);
        let age = |p: &u64| cx.read(*p, ClusterState::index);
        if prefers_oldest { survivors.min_by_key(age) } else { survivors.max_by_key(age) }
    }

    /// Continues from what the peer's survey has found.
    pub fn recover(&mut self, peer: u64, cluster: &mut SimCluster, cx: &mut Context) {
        let base = cx.nodes[peer].service.as_ref().and_then(MetaService::recovery_base);
        let is_usable = |base: &RecoveryBase| {
            base.state.incarnation() == self.incarnation
                && base.state.peers().contains_key(&id_of(peer))
        };
        let Some(base) = base.filter(|base| is_usable(base) && !self.lost.is_empty()) else {
            return;
        };
        self.check_base_is_newest(&base, cx);
        let needed = base.needed_disks();
        self.overridden.retain(|disk| base.state.inventory().unreported.contains(disk));
        if !needed.is_empty() {
            cx.counts.add_fault("refusal overridden");
            self.overridden.extend(needed);
        }
        cx.nodes[peer].cached_state = cx.read(peer, ClusterState::encode);
        self.restart_from(peer, base.state, base.term, cluster, cx);
    }

    /// Checks that no disk which the survey reports as present had a newer state than it has found.
    fn check_base_is_newest(&self, base: &RecoveryBase, cx: &mut Context) {
        let is_newer = |(disk, index): &(&DiskId, &u64)| {
            let held = intact_state(**disk, cx).map_or(0, |state| state.index());
            base.state.disks().contains_key(*disk)
                && !base.absent_disks.contains(disk)
                && held.min(**index) > base.state.index()
        };
        if let Some((disk, index)) = self.saved_at_attempt.iter().find(is_newer) {
            cx.fail(format!("the recovery ignores the state with index {index} on {disk}"));
        }
    }

    /// Continues from the newest state on the disks of the running peers, on the peer that has it.
    fn recover_from_disks(&mut self, cluster: &mut SimCluster, cx: &mut Context) {
        let present = cx.disks.keys().filter(|disk| cx.is_awake(cx.plan.peer_of(**disk)));
        let states =
            present.filter_map(|disk| Some((cx.plan.peer_of(*disk), intact_state(*disk, cx)?)));
        let Some((peer, saved)) = states.max_by_key(|(_, state)| state.index()) else { return };
        if saved.incarnation() == self.incarnation && saved.peers().contains_key(&id_of(peer)) {
            let state =
                ClusterState::decode(&saved.encode_for_disk()).expect("it was just encoded");
            cx.counts.add_fault("recovered from disks");
            self.restart_from(peer, state, 0, cluster, cx);
        }
    }

    fn restart_from(
        &mut self,
        peer: u64,
        base: ClusterState,
        term: u64,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) {
        // Fence all local heads, because writes that they acknowledged from now on could be lost.
        cluster.fence_all_heads(peer, cx);
        cluster.checks.guarantees.changes.assess(&base, cx);
        cluster.crash_peer(peer, cx);
        self.begin_incarnation(peer, base, term, &mut cluster.checks, cx);
        let down = cx.rng.range(1_000, RESTART_US_MAX);
        cx.schedule(down, Event::Restart { peer });
    }

    fn begin_incarnation(
        &mut self,
        peer: u64,
        state: ClusterState,
        term: u64,
        checks: &mut Checks,
        cx: &mut Context,
    ) {
        let survivor = id_of(peer);
        let time_ms = cx.now_of(peer).wall_ms;
        let mut known = Vec::new();
        for table in state.tables().values() {
            known
                .extend(table.records().flat_map(|one| cx.finest_records(one, table.len() as u32)));
        }
        let state = state.recover_from(survivor, key(98), time_ms);
        let incarnation = state.incarnation();
        cx.note(|| format!("recovered by peer {peer}, as incarnation {incarnation}"));
        check_epochs_are_new(&state, cx);
        checks.guarantees.changes.check_ids_are_new(&state, cx);
        checks.guarantees.assess_recovery(&known, incarnation - 1, checks.histories.now(), cx);
        checks.snapshots.note_loss();
        cx.nodes[peer].install_recovered_state(peer, &state, term);
        cx.counts.add_fault("recovered cluster");
        checks.grants.on_recovery();
        self.lost.clear();
        self.incarnation = incarnation;
        checks.guarantees.set_loss_under_way(self.is_under_way());
        if let Some(peer) = cx.kept_off.take() {
            let after = cx.rng.below(8 * cx.plan.lease_ms * 1000);
            cx.schedule(after, Event::Restart { peer });
        }
    }
}

/// Returns the state on a disk whose content no fault has replaced.
fn intact_state(disk: DiskId, cx: &Context) -> SavedCopy {
    let state = &cx.disks[&disk];
    if state.is_content_replaced() { None } else { state.store.saved_state() }
}

/// Evicts replicas without the `partitioned` peer's knowledge.
fn evict_unseen_by(partitioned: u64, cluster: &mut SimCluster, cx: &mut Context) {
    for pg in cx.pgs() {
        let record = &cx.committed.records[&pg];
        let in_sync = record.in_sync.clone();
        let epoch = record.epoch;
        let by = (partitioned + 1) % cx.plan.peers;
        if let Some(disk) = cx.rng.pick(&in_sync).copied()
            && cx.rng.percent(60)
        {
            cluster.propose(by, eviction(disk, pg, epoch), cx);
        }
    }
}

/// Chooses a majority of the voters, or all peers except the spared one.
fn choose_lost(spared: u64, cx: &mut Context) -> Vec<u64> {
    let mut voters = cx.voters();
    let majority = voters.len() / 2 + 1;
    voters.retain(|peer| *peer != spared);
    if voters.len() < majority {
        return Vec::new();
    }
    if cx.rng.percent(50) {
        return (0..cx.plan.peers).filter(|peer| *peer != spared).collect();
    }
    for _ in 0..cx.rng.below((voters.len() - majority) as u64 + 1) {
        let at = cx.rng.below(voters.len() as u64) as usize;
        voters.swap_remove(at);
    }
    voters
}
