//! Most voters lose their logs for good, and a person has the cluster go on from a survivor
//! (`shoal cluster recover`), as `supervisor/recover.rs` of the data process does it. All others follow by
//! themselves, sooner or later.

pub mod guarantees;

use std::collections::BTreeSet;

use shoal_meta::log_store::{DirLog, MemDir};
use shoal_meta::raft::bootstrap_recovered;
use shoal_meta::service::MetaService;
use shoal_meta::state::{ClusterState, Command, RemovalReason, Target};
use shoal_types::VolumeId;

use super::bootstrap::key;
use super::data_process::handshake::Greeting;
use super::sim_peer::{After, Look};
use super::{CLUSTER, id_of};
use crate::cluster::SimCluster;
use crate::cluster::event::Event;

/// So often one run loses its voters.
const LOSSES_MAX: u64 = 3;
/// So long before a peer may have heard nothing of the others.
const DEAF_US_MAX: u64 = 4_000_000;
/// Longer than between two turns of the cluster.
const TURN_US: u64 = 100_000;
/// The control process starts a data process that has ended.
const RESTART_US_MAX: u64 = 500_000;
/// After that a person looks at what became of it.
const LOOK_AGAIN_US: u64 = 3_000_000;

#[derive(Debug, Default)]
pub struct Recovery {
    losses: u64,
    /// When voters are lost, and the peer that is spared.
    due: Option<(u64, u64)>,
    /// Peers whose logs are lost, until the cluster is recovered.
    lost: BTreeSet<u64>,
    /// A person does something about it from then on.
    attended_at_us: u64,
    /// Of the newest state that anybody had.
    incarnation: u32,
    /// The highest id that any volume had.
    pub volume_max: u64,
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
    /// One peer is spared. It may hear nothing of the others for a while before: then it does not know what they
    /// decided last.
    pub fn fault_lost_voters(&mut self) -> bool {
        let recovery = &self.services().recovery;
        let may = !recovery.is_under_way() && recovery.losses < LOSSES_MAX;
        let spared = self.some_peer();
        let voters = self.voters();
        if !may || !self.is_one_cluster() || voters == [spared] {
            return false;
        }
        let after = if self.rng.percent(70) { self.rng.range(200_000, DEAF_US_MAX) } else { 0 };
        for other in (0..self.plan.peers).filter(|p| *p != spared && after > 0) {
            self.cut(spared, other, after + TURN_US);
            self.cut(other, spared, after + TURN_US);
        }
        if after > 0 {
            self.change_groups(spared, self.now_us + after);
            self.propose_unused_volume((spared + 1) % self.plan.peers);
        }
        let due_us = self.now_us + after;
        let recovery = &mut self.services().recovery;
        (recovery.losses, recovery.due) = (recovery.losses + 1, Some((due_us, spared)));
        true
    }

    /// People have copies put out, nothing brings them back, and one peer does not hear of it.
    fn change_groups(&mut self, deaf: u64, until_us: u64) {
        let gone_until_us = &mut self.services().control_gone_until_us;
        *gone_until_us = until_us.max(*gone_until_us);
        for pg in self.pgs() {
            let record = &self.cluster.records[&pg];
            let (in_sync, epoch) = (record.in_sync.clone(), record.epoch);
            let by = (deaf + 1) % self.plan.peers;
            if let Some(disk) = self.rng.pick(&in_sync).copied().filter(|_| self.rng.percent(60)) {
                let (target, reason) = (Target::Disk(disk), RemovalReason::Ordered);
                let command = Command::PgRemove { target, reason, only: Some(vec![(pg, epoch)]) };
                self.propose(by, command, After::Nothing);
            }
        }
    }

    /// WHO IS SPARED KEEPS THE STATE, whatever happens to its process.
    fn lose_voters(&mut self, spared: u64) {
        let lost = if self.keeps_state(spared) { self.choose_lost(spared) } else { Vec::new() };
        if lost.is_empty() {
            return;
        }
        self.note(|| format!("{lost:?} lose the record, and not peer {spared}"));
        lost.into_iter().for_each(|peer| self.lose_record(peer));
        let after = self.rng.range(100_000, 8_000_000);
        self.services().recovery.attended_at_us = self.now_us + after;
    }

    /// More than half of the voters, or all peers but one.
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

    /// That of the newest incarnation: in its log, or beside it.
    fn keeps_state(&mut self, peer: u64) -> bool {
        let station = self.station(peer);
        let votes = station.process.service.as_ref().is_some_and(|s| s.node().is_some());
        let kept = station.known.as_ref().and_then(|bytes| ClusterState::decode(bytes).ok());
        let kept = kept.map(|state| state.incarnation());
        let incarnation = if votes { self.read(peer, ClusterState::incarnation) } else { kept };
        incarnation == Some(self.services().recovery.incarnation)
    }

    fn lose_record(&mut self, peer: u64) {
        if self.peers[peer as usize].alive {
            self.crash_peer(peer);
            let down = self.rng.range(1_000, 10_000_000);
            self.at(down, Event::Restart { peer });
        }
        let forgets_all = self.rng.percent(50);
        let station = self.station(peer);
        station.dir = MemDir::new();
        station.known.take_if(|_| forgets_all);
        self.services().recovery.lost.insert(peer);
    }

    /// People look at it with every turn.
    pub fn attend_recovery(&mut self) {
        let (now_us, healing) = (self.now_us, self.healing);
        let recovery = &mut self.services().recovery;
        recovery.due.take_if(|_| healing);
        if let Some((_, spared)) = recovery.due.take_if(|(due_us, _)| *due_us <= now_us) {
            self.lose_voters(spared);
        }
        let recovery = &self.services().recovery;
        if recovery.lost.is_empty() || recovery.attended_at_us > now_us {
            return;
        }
        if let Some(survivor) = self.best_survivor() {
            self.services().recovery.attended_at_us = now_us + LOOK_AGAIN_US;
            self.look(survivor, Look::Recover);
        }
    }

    /// "Run it on one survivor, the one that knows most": of earlier recoveries at least.
    fn best_survivor(&mut self) -> Option<u64> {
        let Recovery { lost, incarnation, .. } = &self.record.services()?.recovery;
        let there = (0..self.plan.peers).filter(|p| !lost.contains(p) && self.is_awake(*p));
        let is_newest =
            |peer: &u64| self.read(*peer, ClusterState::incarnation) == Some(*incarnation);
        there.filter(is_newest).max_by_key(|peer| self.read(*peer, ClusterState::map_epoch))
    }

    fn is_awake(&self, peer: u64) -> bool {
        self.peers[peer as usize].alive && self.pause_left(peer).is_none()
    }

    pub fn recover(&mut self, peer: u64) {
        if self.services().recovery.lost.is_empty() {
            return;
        }
        // What is acknowledged from now on would be lost: every head ends.
        self.give_way(peer);
        let legacy = self.process(peer).service.as_ref().and_then(MetaService::recovery_base);
        let Some((state, term)) = legacy else { return };
        let last = self.read(peer, ClusterState::encode);
        self.station(peer).known = last;
        self.crash_peer(peer);
        self.begin_incarnation(peer, state, term);
        let down = self.rng.range(1_000, RESTART_US_MAX);
        self.at(down, Event::Restart { peer });
    }

    pub fn give_way(&mut self, peer: u64) {
        let volumes: Vec<VolumeId> = self.process(peer).heads.keys().copied().collect();
        volumes.into_iter().for_each(|volume| self.on_fenced(peer, volume));
    }

    /// No epoch is used twice, also none that the survivor never heard of.
    fn check_epochs_are_new(&mut self, recovered: &ClusterState) {
        let mut records = self.cluster.records.iter();
        let again =
            records.find(|(pg, old)| recovered.pg(**pg).is_some_and(|new| new.epoch <= old.epoch));
        if let Some((pg, old)) = again {
            self.fail(format!("{pg} was at {:?} already, and uses an epoch again", old.epoch));
        }
    }

    /// Nor the id of a volume: a new one would find what the disks hold of the other.
    fn check_ids_are_new(&mut self, recovered: &ClusterState) {
        let (next, had) = (recovered.counters().volume + 1, self.services().recovery.volume_max);
        if next <= had {
            self.fail(format!("the next volume is number {next}, and there was one of {had}"));
        }
    }

    fn begin_incarnation(&mut self, peer: u64, state: ClusterState, term: u64) {
        let (survivor, time_ms) = (id_of(peer), self.now_of(peer).wall_ms);
        let records = state.tables().values().flat_map(|table| table.records());
        let known: Vec<_> = records.cloned().collect();
        let state = state.recover_from(survivor, key(98), time_ms);
        let incarnation = state.incarnation();
        self.note(|| format!("recovered by peer {peer}, as incarnation {incarnation}"));
        self.check_epochs_are_new(&state);
        self.check_ids_are_new(&state);
        self.doubt(&known, incarnation - 1);
        let mut log = DirLog::open(self.station(peer).dir.clone(), CLUSTER, survivor.0);
        if let Err(error) = bootstrap_recovered(&mut log, &state, term) {
            return self.fail(format!("the next incarnation does not begin: {error}"));
        }
        let station = self.station(peer);
        (station.signed, station.process.greets) = (incarnation, Greeting::signed(incarnation));
        *self.counts.faults.entry("recovered cluster").or_default() += 1;
        let services = self.services();
        // No grant follows from a recovery.
        services.attached.clear();
        services.recovery.lost.clear();
        services.recovery.incarnation = incarnation;
    }
}
