//! Loss of the voters, followed by `shoal cluster recover`. A majority of the voters permanently
//! lose their logs, and the operator recovers the cluster from a survivor, in the same steps as the
//! supervisor. The other peers must adopt the new incarnation by themselves.

pub mod guarantees;
mod review;

use std::collections::BTreeSet;

use shoal_meta::hex::Hex;
use shoal_meta::local::Input;
use shoal_meta::log_store::{DirLog, MemDir};
use shoal_meta::raft::bootstrap_recovered;
use shoal_meta::service::MetaService;
use shoal_meta::state::{ClusterState, Command, Proposal, RemovalReason, Target};

use super::bootstrap::key;
use super::data_process::handshake::Handshake;
use super::sim_peer::{BarrierPurpose, Continuation};
use super::{CLUSTER, id_of};
use crate::cluster::SimCluster;
use crate::cluster::event::Event;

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
    /// The highest ID that any volume has had.
    pub volume_max: u64,
    /// A lost voter that keeps its log, and is off until the cluster has been recovered.
    returning: Option<u64>,
    pub review: review::Review,
}

impl Recovery {
    pub fn new() -> Self {
        Self { incarnation: 1, ..Self::default() }
    }

    pub fn is_under_way(&self) -> bool {
        self.due.is_some() || !self.lost.is_empty()
    }
}

impl SimCluster {
    /// Schedules the loss of the voters. One peer is spared, and it may be partitioned beforehand
    /// so that it misses the last commits.
    pub fn fault_lost_voters(&mut self) -> bool {
        let recovery = &self.services().recovery;
        let may = !recovery.is_under_way() && recovery.losses < LOSSES_MAX;
        let spared = self.random_peer();
        let voters = self.voters();
        if !may || !self.has_one_incarnation() || voters == [spared] {
            return false;
        }
        let after =
            if self.rng.percent(70) { self.rng.range(200_000, PARTITION_US_MAX) } else { 0 };
        for other in (0..self.plan.peers).filter(|p| *p != spared && after > 0) {
            self.cut(spared, other, after + PARTITION_MARGIN_US);
            self.cut(other, spared, after + PARTITION_MARGIN_US);
        }
        if after > 0 {
            self.evict_unseen_by(spared, self.now_us + after);
            self.propose_unused_volume((spared + 1) % self.plan.peers);
        }
        let due_us = self.now_us + after;
        let recovery = &mut self.services().recovery;
        recovery.losses += 1;
        recovery.due = Some((due_us, spared));
        true
    }

    /// Evicts replicas without the `partitioned` peer's knowledge, and suspends the control plane
    /// so that they do not rejoin.
    fn evict_unseen_by(&mut self, partitioned: u64, until_us: u64) {
        let outage_until_us = &mut self.services().control_outage_until_us;
        *outage_until_us = until_us.max(*outage_until_us);
        for pg in self.pgs() {
            let record = &self.committed.records[&pg];
            let (in_sync, epoch) = (record.in_sync.clone(), record.epoch);
            let by = (partitioned + 1) % self.plan.peers;
            if let Some(disk) = self.rng.pick(&in_sync).copied()
                && self.rng.percent(60)
            {
                let (target, reason) = (Target::Disk(disk), RemovalReason::Ordered);
                let command = Command::PgRemove { target, reason, only: Some(vec![(pg, epoch)]) };
                self.propose(by, command, Continuation::Nothing);
            }
        }
    }

    /// Destroys the logs, provided that the spared peer has the state on disk and so survives a
    /// crash.
    fn lose_voters(&mut self, spared: u64) {
        let lost =
            if self.has_durable_state(spared) { self.choose_lost(spared) } else { Vec::new() };
        if lost.is_empty() {
            return;
        }
        self.note(|| format!("peers {lost:?} lose their logs; peer {spared} is spared"));
        let returns = self.plan.reviews_recoveries && self.rng.percent(70);
        self.services().recovery.returning = if returns { lost.first().copied() } else { None };
        lost.into_iter().for_each(|peer| self.lose_metadata(peer));
        let after = self.rng.range(100_000, 8_000_000);
        self.services().recovery.attempt_at_us = self.now_us + after;
    }

    /// Chooses a majority of the voters, or all peers except the spared one.
    fn choose_lost(&mut self, spared: u64) -> Vec<u64> {
        let mut voters = self.voters();
        let majority = voters.len() / 2 + 1;
        voters.retain(|peer| *peer != spared);
        if voters.len() < majority {
            return Vec::new();
        }
        if self.rng.percent(50) {
            return (0..self.plan.peers).filter(|peer| *peer != spared).collect();
        }
        for _ in 0..self.rng.below((voters.len() - majority) as u64 + 1) {
            let at = self.rng.below(voters.len() as u64) as usize;
            voters.swap_remove(at);
        }
        voters
    }

    /// Returns whether the peer has a state of the newest incarnation in its log or its cache.
    fn has_durable_state(&mut self, peer: u64) -> bool {
        let sim_peer = self.sim_peer(peer);
        // A new learner has a Raft node before its log holds a state.
        let service = sim_peer.process.service.as_ref();
        let votes = service.is_some_and(|one| one.node().is_some() && one.is_state_logged());
        let kept =
            sim_peer.cached_state.as_ref().and_then(|bytes| ClusterState::decode(bytes).ok());
        let kept = kept.map(|state| state.incarnation());
        let incarnation = if votes { self.read(peer, ClusterState::incarnation) } else { kept };
        incarnation == Some(self.services().recovery.incarnation)
    }

    /// Returns whether the peer must not start yet, because it would restore the quorum.
    pub fn is_kept_off(&self, peer: u64) -> bool {
        self.meta.services().is_some_and(|services| services.recovery.returning == Some(peer))
    }

    fn lose_metadata(&mut self, peer: u64) {
        if self.is_kept_off(peer) {
            if self.peers[peer as usize].alive {
                self.crash_peer(peer);
            }
            self.services().recovery.lost.insert(peer);
            return;
        }
        if self.peers[peer as usize].alive {
            self.crash_peer(peer);
            let down = self.rng.range(1_000, 10_000_000);
            self.schedule(down, Event::Restart { peer });
        }
        let forgets_all = self.rng.percent(50);
        let sim_peer = self.sim_peer(peer);
        sim_peer.dir = MemDir::new();
        sim_peer.cached_state.take_if(|_| forgets_all);
        self.services().recovery.lost.insert(peer);
    }

    /// Runs in each reconciliation pass: triggers a loss that is due, and attempts the recovery.
    pub fn advance_recovery(&mut self) {
        self.review_recovery();
        let (now_us, healing) = (self.now_us, self.healing);
        let recovery = &mut self.services().recovery;
        recovery.due.take_if(|_| healing);
        if let Some((_, spared)) = recovery.due.take_if(|(due_us, _)| *due_us <= now_us) {
            self.lose_voters(spared);
        }
        if healing {
            self.end_harmless_loss();
        }
        let recovery = &self.services().recovery;
        if recovery.lost.is_empty() || recovery.attempt_at_us > now_us {
            return;
        }
        if let Some(survivor) = self.best_survivor() {
            self.services().recovery.attempt_at_us = now_us + RETRY_US;
            self.start_barrier(survivor, BarrierPurpose::Recover);
        }
    }

    /// Ends a loss that the quorum has survived, because a change of the voters was in flight, and
    /// starts the peer that was kept off. No recovery is possible or needed then.
    fn end_harmless_loss(&mut self) {
        // Only a review waits for the end of a loss.
        if !self.plan.reviews_recoveries || self.services().recovery.lost.is_empty() {
            return;
        }
        let voters = self.voters();
        let recovery = &mut self.services().recovery;
        if voters.iter().all(|voter| !recovery.lost.contains(voter)) {
            recovery.lost.clear();
            if let Some(peer) = recovery.returning.take() {
                self.schedule(0, Event::Restart { peer });
            }
        }
    }

    /// Picks the running survivor with the newest state, as the operator is instructed to. It must
    /// know of all earlier recoveries.
    fn best_survivor(&mut self) -> Option<u64> {
        let Recovery { lost, incarnation, .. } = &self.meta.services()?.recovery;
        let survivors = (0..self.plan.peers).filter(|p| !lost.contains(p) && self.is_awake(*p));
        let is_newest =
            |peer: &u64| self.read(*peer, ClusterState::incarnation) == Some(*incarnation);
        survivors.filter(is_newest).max_by_key(|peer| self.read(*peer, ClusterState::map_epoch))
    }

    fn is_awake(&self, peer: u64) -> bool {
        self.peers[peer as usize].alive && self.remaining_pause_us(peer).is_none()
    }

    pub fn recover(&mut self, peer: u64) {
        if self.services().recovery.lost.is_empty() && !self.is_adopted(peer) {
            return;
        }
        // Fence all local heads, because writes that they acknowledged from now on could be lost.
        self.fence_all_heads(peer);
        let legacy = self.process(peer).service.as_ref().and_then(MetaService::recovery_base);
        let Some((state, term)) = legacy else { return };
        let last = self.read(peer, ClusterState::encode);
        self.sim_peer(peer).cached_state = last;
        let applied = self.read(peer, ClusterState::index).unwrap_or_default();
        self.assess_missed_changes(&state, applied);
        self.crash_peer(peer);
        self.begin_incarnation(peer, state, term);
        let down = self.rng.range(1_000, RESTART_US_MAX);
        self.schedule(down, Event::Restart { peer });
    }

    pub fn fence_all_heads(&mut self, peer: u64) {
        self.excuse_endpoints(peer);
        self.sequence(peer, Input::FenceAll);
    }

    /// Checks that the recovery reuses no PG epoch, including those that the survivor never saw.
    fn check_epochs_are_new(&mut self, recovered: &ClusterState) {
        let mut records = self.committed.records.iter();
        let again =
            records.find(|(pg, old)| recovered.pg(**pg).is_some_and(|new| new.epoch <= old.epoch));
        if let Some((pg, old)) = again {
            self.fail(format!("{pg} reuses an epoch: it had already reached {:?}", old.epoch));
        }
    }

    /// Checks that the recovery reuses no volume ID. A new volume would find the old one's blocks.
    fn check_ids_are_new(&mut self, recovered: &ClusterState) {
        let (next, had) = (recovered.counters().volume + 1, self.services().recovery.volume_max);
        if next <= had {
            self.fail(format!("volume IDs are reused: the next is {next}, but {had} existed"));
        }
    }

    fn begin_incarnation(&mut self, peer: u64, state: ClusterState, term: u64) {
        let (survivor, time_ms) = (id_of(peer), self.now_of(peer).wall_ms);
        let mut known = Vec::new();
        for (policy, table) in state.tables() {
            // The survivor's log may end with a split that was never committed.
            self.observe_pg_count(*policy, table.len() as u32);
            known.extend(
                table.records().flat_map(|one| self.finest_records(one, table.len() as u32)),
            );
        }
        let mut state = state.recover_from(survivor, key(98), time_ms);
        if !self.plan.reviews_recoveries {
            let (id, command) = (
                Hex::from_u128(u128::MAX - u128::from(state.index())),
                Command::FinishRecovery { findings: 0 },
            );
            let finished = state.apply(state.index() + 1, &Proposal { id, time_ms, command });
            finished.expect("no disk has reported yet");
        }
        let incarnation = state.incarnation();
        self.note(|| format!("recovered by peer {peer}, as incarnation {incarnation}"));
        self.check_epochs_are_new(&state);
        self.check_ids_are_new(&state);
        self.assess_recovery(&known, incarnation - 1);
        self.distrust_snapshots();
        let mut log = DirLog::open(self.sim_peer(peer).dir.clone(), CLUSTER, survivor.0);
        if let Err(error) = bootstrap_recovered(&mut log, &state, term) {
            return self.fail(format!("failed to start the next incarnation: {error}"));
        }
        let sim_peer = self.sim_peer(peer);
        sim_peer.config_incarnation = incarnation;
        sim_peer.process.handshake = Handshake::from_config(incarnation);
        *self.counts.faults.entry("recovered cluster").or_default() += 1;
        let services = self.services();
        // A recovery changes head epochs without a grant.
        services.attached.clear();
        services.recovery.lost.clear();
        services.recovery.incarnation = incarnation;
        if let Some(peer) = services.recovery.returning.take() {
            let after = self.rng.below(8 * self.plan.lease_ms * 1000);
            self.schedule(after, Event::Restart { peer });
        }
    }
}
