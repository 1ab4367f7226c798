//! Faults that need metadata services: crashes and partitions of the leader and the voters, lost
//! Raft logs and outages. The fault table in `cluster::faults` refers to them.

use std::collections::BTreeSet;

use shoal_meta::state::{Command, RemovalReason, Target};

use super::ServiceEvent;
use super::operator::forced_takeover::ForcedTakeover;
use super::sim_peer::Continuation;
use crate::cluster::SimCluster;
use crate::cluster::event::{Event, Requester};

/// Maximum number of Raft logs that one run loses.
const LOST_LOGS_MAX: u64 = 2;

impl SimCluster {
    pub fn fault_leader_crash(&mut self) -> bool {
        let Some(leader) = self.leader() else { return false };
        self.crash_for(leader, 4_000_000);
        true
    }

    fn crash_for(&mut self, peer: u64, max_us: u64) {
        self.crash_peer(peer);
        let down = self.rng.range(1_000, max_us);
        self.schedule(down, Event::Restart { peer });
    }

    /// Partitions the leader from the rest, sometimes together with one other peer.
    pub fn fault_leader_isolation(&mut self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let other = self.random_peer();
        let with = if self.rng.percent(30) { other } else { leader };
        let one_way = self.rng.percent(30);
        let duration_us = self.rng.range(200_000, 3 * self.plan.lease_ms * 1000);
        for p in (0..self.plan.peers).filter(|p| *p != leader && *p != with) {
            for side in [leader, with] {
                self.cut(side, p, duration_us);
                if !one_way {
                    self.cut(p, side, duration_us);
                }
            }
        }
        true
    }

    pub fn cut(&mut self, from: u64, to: u64, duration_us: u64) {
        self.net.block(from, to);
        self.schedule(duration_us, Event::Heal { from, to });
    }

    /// Crashes a majority of the voters at once.
    pub fn fault_voters_crash(&mut self) -> bool {
        let mut voters = self.voters();
        if voters.is_empty() {
            return false;
        }
        let count = voters.len() / 2 + 1;
        for _ in 0..count {
            let at = self.rng.below(voters.len() as u64) as usize;
            let peer = voters.swap_remove(at);
            if self.peers[peer as usize].alive {
                self.crash_for(peer, 5_000_000);
            }
        }
        true
    }

    /// Drops all messages between metadata services for a while. The data path is not affected.
    pub fn fault_meta_outage(&mut self) -> bool {
        let duration_us = self.rng.range(500_000, 6 * self.plan.lease_ms * 1000);
        let until = self.now_us + duration_us;
        let services = self.services();
        services.meta_outage_until_us = services.meta_outage_until_us.max(until);
        true
    }

    /// Destroys the log of one voter while all voters are up. That voter must never vote again.
    pub fn fault_lost_log(&mut self) -> bool {
        let voters = self.voters();
        let all_up = voters.iter().all(|p| self.peers[*p as usize].alive);
        let Some(peer) = self.rng.pick(&voters).copied() else { return false };
        if !all_up || !self.may_lose_a_log() {
            return false;
        }
        self.lose_log(peer, 1_000_000);
        true
    }

    /// Returns whether Raft tolerates another lost log: the voter set must be complete with three
    /// or five voters, and every earlier loss must have been detected and repaired.
    pub fn may_lose_a_log(&mut self) -> bool {
        let voters = self.voters();
        let full = voters.len() as u64 == super::bootstrap::wanted_voters(self.plan.peers);
        let none_barred = |s: &shoal_meta::state::ClusterState| {
            s.voters().voters.iter().all(|p| !s.maintenance().never_vote.contains(p))
        };
        let known = self.newest(|s| s.maintenance().never_vote.len() as u64).unwrap_or(0);
        let may = voters.len() >= 3 && full && self.newest(none_barred) == Some(true);
        let services = self.services();
        may && services.lost_logs < LOST_LOGS_MAX && services.lost_logs == known
    }

    pub fn lose_log(&mut self, peer: u64, down_us_max: u64) {
        self.services().lost_logs += 1;
        self.crash_for(peer, down_us_max);
        let sim_peer = self.sim_peer(peer);
        sim_peer.dir = shoal_meta::log_store::MemDir::new();
        if self.rng.percent(50) {
            self.sim_peer(peer).cached_state = None;
        }
    }

    /// Keeps a peer from acting on new cluster states, while its heads and members continue.
    pub fn fault_stalled_supervisor(&mut self) -> bool {
        let (peer, until_us) =
            (self.random_peer(), self.now_us + self.rng.range(100_000, 4_000_000));
        self.process(peer).stalled_until_us = until_us;
        true
    }

    /// Suspends the leader's control plane for a while.
    pub fn fault_control_outage(&mut self) -> bool {
        let duration_us = self.rng.range(500_000, 8_000_000);
        let until = self.now_us + duration_us;
        self.services().control_outage_until_us = until;
        true
    }

    pub fn end_service_outages(&mut self) {
        if let Some(services) = self.meta.services_mut() {
            services.meta_outage_until_us = 0;
            services.control_outage_until_us = 0;
        }
    }

    pub fn is_meta_outage(&self) -> bool {
        self.meta.services().is_some_and(|s| s.meta_outage_until_us > self.now_us)
    }

    /// Partitions the peer of an active head, alone or with the leader, while its volume is taken
    /// over elsewhere. The leader may also pause or crash.
    pub fn fault_forced_takeover(&mut self) -> bool {
        let now_us = self.now_us;
        if self
            .services()
            .forced_takeover
            .as_ref()
            .is_some_and(|forced_takeover| forced_takeover.until_us > now_us)
        {
            return false;
        }
        let heads = self.heads.values().filter(|head| head.active);
        let heads: Vec<_> = heads.map(|head| (head.peer, head.volume)).collect();
        let Some((peer, volume)) = self.rng.pick(&heads).copied() else { return false };
        let Some(leader) = self.leader() else { return false };
        let side = self.side_of(peer, leader);
        let lease_us = self.plan.lease_ms * 1000;
        let duration_us = self.rng.range(2 * lease_us, 5 * lease_us);
        self.isolate(&side, duration_us);
        match self.rng.below(3) {
            // The leader pauses long enough for the other side to replace it.
            0 if side.contains(&leader) => {
                let pause = self.rng.range(lease_us, duration_us);
                let until_us = &mut self.peers[leader as usize].paused_until_us;
                *until_us = (now_us + pause).max(*until_us);
            }
            1 if !side.contains(&leader) => {
                self.crash_peer(leader);
                self.schedule(duration_us, Event::Restart { peer: leader });
            }
            _ => {}
        }
        let until_us = now_us + duration_us;
        let before = self.rng.range(lease_us / 2, lease_us);
        let partial_heal_us = self.rng.percent(75).then_some(until_us - before);
        let services = self.services();
        services.forced_takeover = Some(ForcedTakeover { volume, side, until_us, partial_heal_us });
        services.control_outage_until_us =
            services.control_outage_until_us.max(now_us + duration_us);
        true
    }

    /// Chooses the partitioned peers. They include the leader only if the others can elect a new
    /// one.
    fn side_of(&mut self, peer: u64, leader: u64) -> BTreeSet<u64> {
        let voters = self.voters();
        let left = voters.iter().filter(|v| **v != peer && **v != leader).count();
        let with_leader = left * 2 > voters.len() && self.rng.percent(60);
        if with_leader { [peer, leader].into() } else { [peer].into() }
    }

    fn isolate(&mut self, side: &BTreeSet<u64>, duration_us: u64) {
        for peer in side {
            for other in (0..self.plan.peers).filter(|p| !side.contains(p)) {
                self.cut(*peer, other, duration_us);
                self.cut(other, *peer, duration_us);
            }
        }
        for (requester, disk) in self.net.connections_where(|_, _| true) {
            let after = self.rng.range(50_000, 400_000);
            self.schedule_connection_check(requester, disk, after);
        }
    }

    /// Attaches a volume to a peer that still has a fenced device of an earlier attachment.
    pub fn fault_reattach(&mut self) -> bool {
        let Some(volume) = self.random_volume() else { return false };
        let Some(held) = self.observe_volume(volume).and_then(|status| status.attachment) else {
            return false;
        };
        let fenced = (0..self.plan.peers).filter(|p| self.is_fenced_at(*p, volume));
        let fenced: Vec<u64> = fenced.collect();
        let Some(peer) = self.rng.pick(&fenced).copied() else { return false };
        self.attach(volume, peer, Some(held.generation));
        true
    }

    /// Partitions one of three voters while the other two commit. Then one of those two loses its
    /// log and the other crashes, so that no running voter has the committed entries.
    pub fn fault_lost_vote(&mut self) -> bool {
        let (voters, leader) = (self.voters(), self.leader());
        let Some(leader) = leader else { return false };
        if voters.len() != 3 || !self.may_lose_a_log() {
            return false;
        }
        let others: Vec<u64> = voters.into_iter().filter(|voter| *voter != leader).collect();
        let Some(partitioned) = self.rng.pick(&others).copied() else { return false };
        let Some(loser) = others.into_iter().find(|voter| *voter != partitioned) else {
            return false;
        };
        let duration_us = self.rng.range(500_000, 2 * self.plan.lease_ms * 1000);
        for voter in [leader, loser] {
            self.cut(voter, partitioned, duration_us);
            self.cut(partitioned, voter, duration_us);
        }
        self.schedule_service_event(leader, duration_us, ServiceEvent::LoseLog { voter: loser });
        true
    }

    /// Crashes the leader at the moment at which another voter loses its log.
    pub fn lose_log_and_leader(&mut self, leader: u64, voter: u64) {
        let is_possible = self.peers[voter as usize].alive && self.sim_peer(leader).is_leader();
        if self.healing || !is_possible || !self.may_lose_a_log() {
            return;
        }
        self.lose_log(voter, 300_000);
        self.crash_peer(leader);
        let down = self.rng.range(2_000_000, 5_000_000);
        self.schedule(down, Event::Restart { peer: leader });
    }

    /// Disconnects a joiner from its source while another member of the PG is evicted. A restart of
    /// the join that names the old PG epoch is then rejected.
    pub fn fault_interrupted_join(&mut self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let joins = self.committed.records.values().filter(|record| record.in_sync.len() > 1);
        let joins = joins.filter_map(|record| Some((record.pg, record.joining?.disk)));
        let joins: Vec<_> = joins.collect();
        let Some((pg, joiner)) = self.rng.pick(&joins).copied() else { return false };
        let record = &self.committed.records[&pg];
        let (in_sync, epoch) = (record.in_sync.clone(), record.epoch);
        let sources = self.net.connections_where(|requester, disk| {
            requester == Requester::Member(joiner) && in_sync.contains(&disk)
        });
        let used = |disk| sources.iter().any(|(_, source)| *source == disk);
        let Some(other) = in_sync.iter().copied().find(|disk| !used(*disk)) else { return false };
        let (target, reason) = (Target::Disk(other), RemovalReason::Ordered);
        let command = Command::PgRemove { target, reason, only: Some(vec![(pg, epoch)]) };
        self.propose(leader, command, Continuation::Nothing);
        for (requester, source) in sources {
            self.break_connection(requester, source);
        }
        true
    }
}
