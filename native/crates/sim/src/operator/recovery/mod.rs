//! Loss of the voters, followed by `shoal cluster recover`. A majority of the voters permanently
//! lose their logs, and the operator recovers the cluster from a survivor, in the same steps as the
//! supervisor. The other peers must adopt the new incarnation by themselves.

mod review;

use std::collections::BTreeSet;

use shoal_meta::hex::Hex;
use shoal_meta::log_store::{DirLog, MemDir};
use shoal_meta::raft::bootstrap_recovered;
use shoal_meta::service::MetaService;
use shoal_meta::state::{ClusterState, Command, Proposal};

use super::Operator;
use super::commands::{eviction, key};
use crate::checks::{Checks, check_epochs_are_new};
use crate::cluster::{BarrierPurpose, SimCluster};
use crate::context::{CLUSTER, Context, Event, Handshake, id_of};

/// Maximum number of times that one run loses its voters.
const LOSSES_MAX: u64 = 3;
/// Maximum time for which the spared peer is partitioned before the loss.
const PARTITION_US_MAX: u64 = 4_000_000;
/// Extra partition time, longer than the interval between two reconciliation passes.
const PARTITION_MARGIN_US: u64 = 100_000;
/// Maximum time until the control process restarts a data process that has exited.
const RESTART_US_MAX: u64 = 500_000;
/// Time after which the operator retries a recovery that has not happened.
const RETRY_US: u64 = 3_000_000;

#[derive(Debug, Default)]
pub struct Recovery {
    losses: u64,
    /// The time of the next loss, and the peer that it spares.
    due: Option<(u64, u64)>,
    /// Peers that lost their logs; cleared by the recovery.
    lost: BTreeSet<u64>,
    /// The time at which the operator next attempts a recovery.
    attempt_at_us: u64,
    /// The newest incarnation of the cluster.
    incarnation: u32,
    /// The newest incarnation whose review the operator has decided to finish.
    finishing: u32,
    /// Whether the operator has decided to adopt a newer state, and has not done so yet.
    is_adopting: bool,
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
        cluster.checks.guarantees.set_loss_under_way(true);
        Some(due_us)
    }

    /// Destroys the logs, provided that the spared peer has the state on disk and so survives a
    /// crash.
    fn lose_voters(&mut self, spared: u64, cluster: &mut SimCluster, cx: &mut Context) {
        let lost =
            if self.has_durable_state(spared, cx) { choose_lost(spared, cx) } else { Vec::new() };
        if lost.is_empty() {
            return;
        }
        cx.note(|| format!("peers {lost:?} lose their logs; peer {spared} is spared"));
        let returns = cx.plan.reviews_recoveries && cx.rng.percent(70);
        cx.kept_off = if returns { lost.first().copied() } else { None };
        lost.into_iter().for_each(|peer| self.lose_metadata(peer, cluster, cx));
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

    fn lose_metadata(&mut self, peer: u64, cluster: &mut SimCluster, cx: &mut Context) {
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
        let forgets_all = cx.rng.percent(50);
        let node = &mut cx.nodes[peer];
        node.dir = MemDir::new();
        node.cached_state.take_if(|_| forgets_all);
        self.lost.insert(peer);
    }

    /// Runs in each reconciliation pass: triggers a loss that is due, and attempts the recovery.
    pub fn advance(&mut self, operator: &mut Operator, cluster: &mut SimCluster, cx: &mut Context) {
        self.review_recovery(operator, cluster, cx);
        let (now_us, healing) = (cx.now_us, cx.healing);

        self.due.take_if(|_| healing);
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
        if let Some(survivor) = self.best_survivor(cx) {
            self.attempt_at_us = now_us + RETRY_US;
            cluster.start_barrier(survivor, BarrierPurpose::Recover, cx);
        }
    }

    /// Ends a loss that the quorum has survived, because a change of the voters was in flight, and
    /// starts the peer that was kept off. No recovery is possible or needed then.
    fn end_harmless_loss(&mut self, cx: &mut Context) {
        // Only a review waits for the end of a loss.
        if !cx.plan.reviews_recoveries || self.lost.is_empty() {
            return;
        }
        let voters = cx.voters();

        if voters.iter().all(|voter| !self.lost.contains(voter)) {
            self.lost.clear();
            if let Some(peer) = cx.kept_off.take() {
                cx.schedule(0, Event::Restart { peer });
            }
        }
    }

    /// Picks the running survivor with the newest state, as the operator is instructed to. It must
    /// know of all earlier recoveries.
    fn best_survivor(&self, cx: &Context) -> Option<u64> {
        let (lost, incarnation) = (&self.lost, self.incarnation);
        let survivors = (0..cx.plan.peers).filter(|p| !lost.contains(p) && cx.is_awake(*p));
        let is_newest = |peer: &u64| cx.read(*peer, ClusterState::incarnation) == Some(incarnation);
        survivors.filter(is_newest).max_by_key(|peer| cx.read(*peer, ClusterState::map_epoch))
    }

    pub fn recover(&mut self, peer: u64, cluster: &mut SimCluster, cx: &mut Context) {
        if self.lost.is_empty() && !self.is_adopted(peer, cx) {
            return;
        }
        // Fence all local heads, because writes that they acknowledged from now on could be lost.
        cluster.fence_all_heads(peer, cx);
        let legacy = cx.nodes[peer].service.as_ref().and_then(MetaService::recovery_base);
        let Some((state, term)) = legacy else { return };
        let last = cx.read(peer, ClusterState::encode);
        cx.nodes[peer].cached_state = last;
        let applied = cx.read(peer, ClusterState::index).unwrap_or_default();
        let is_adoption = state.incarnation() < self.incarnation;
        cluster.checks.guarantees.review.assess_missed_changes(&state, applied, is_adoption, cx);
        self.is_adopting = false;
        cluster.crash_peer(peer, cx);
        self.begin_incarnation(peer, state, term, &mut cluster.checks, cx);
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
        let (survivor, time_ms) = (id_of(peer), cx.now_of(peer).wall_ms);
        let mut known = Vec::new();
        for (policy, table) in state.tables() {
            // The survivor's log may end with a split that was never committed.
            checks.observe_pg_count(*policy, table.len() as u32, cx);
            known
                .extend(table.records().flat_map(|one| cx.finest_records(one, table.len() as u32)));
        }
        let mut state = state.recover_from(survivor, key(98), time_ms);
        if !cx.plan.reviews_recoveries {
            let (id, command) = (
                Hex::from_u128(u128::MAX - u128::from(state.index())),
                Command::FinishRecovery { findings: 0 },
            );
            let finished = state.apply(state.index() + 1, &Proposal { id, time_ms, command });
            finished.expect("no disk has reported yet");
        }
        let incarnation = state.incarnation();
        cx.note(|| format!("recovered by peer {peer}, as incarnation {incarnation}"));
        check_epochs_are_new(&state, cx);
        checks.guarantees.review.check_ids_are_new(&state, cx);
        checks.guarantees.assess_recovery(&known, incarnation - 1, checks.histories.now(), cx);
        checks.snapshots.note_loss();
        let mut log = DirLog::open(cx.nodes[peer].dir.clone(), CLUSTER, survivor.0);
        if let Err(error) = bootstrap_recovered(&mut log, &state, term) {
            return cx.fail(format!("failed to start the next incarnation: {error}"));
        }
        let node = &mut cx.nodes[peer];
        node.config_incarnation = incarnation;
        node.handshake = Handshake::from_config(incarnation);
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

/// Evicts replicas without the `partitioned` peer's knowledge.
fn evict_unseen_by(partitioned: u64, cluster: &mut SimCluster, cx: &mut Context) {
    for pg in cx.pgs() {
        let record = &cx.committed.records[&pg];
        let (in_sync, epoch) = (record.in_sync.clone(), record.epoch);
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
