//! Faults that need metadata services: crashes and partitions of the leader and the voters, lost
//! Raft logs and outages.

use std::collections::BTreeSet;

use shoal_meta::log_store::MemDir;
use shoal_meta::state::ClusterState;

use crate::cluster::{Connections, Metadata, SimCluster};
use crate::context::{Context, Event, ForcedTakeover, Requester, ServiceEvent};
use crate::control_plane::ControlPlane;
use crate::operator::{attach, eviction, observe_volume, wanted_voters};

/// Maximum number of Raft logs that one run loses.
const LOST_LOGS_MAX: u64 = 2;

/// The Raft logs that faults have destroyed.
#[derive(Default)]
pub struct LogLosses {
    count: u64,
}

impl LogLosses {
    /// Destroys the log of one voter while all voters are up. That voter must not vote without it.
    pub fn fault_lost_log(&mut self, cluster: &mut SimCluster, cx: &mut Context) -> bool {
        let voters = cx.voters();
        let all_up = voters.iter().all(|p| cx.peers[*p].alive);
        let Some(peer) = cx.rng.pick(&voters).copied() else { return false };
        if !all_up || !self.may_lose_a_log(cx) {
            return false;
        }
        self.lose_log(peer, 1_000_000, cluster, cx);
        true
    }

    /// Returns whether Raft tolerates another lost log: the voter set must be complete with three
    /// or five voters, and every earlier loss must have been detected and repaired.
    fn may_lose_a_log(&self, cx: &Context) -> bool {
        let voters = cx.voters();
        let full = voters.len() as u64 == wanted_voters(cx.plan.peers);
        let none_barred = |s: &ClusterState| {
            s.voters().voters.iter().all(|p| !s.maintenance().never_vote.contains(p))
        };
        let losses = |s: &ClusterState| {
            let rebuilt = s.events().iter().filter(|event| event.code == "vote_restored").count();
            (s.maintenance().never_vote.len() + rebuilt) as u64
        };
        let known = cx.newest(losses).unwrap_or(0);
        let may = voters.len() >= 3 && full && cx.newest(none_barred) == Some(true);
        may && self.count < LOST_LOGS_MAX && self.count == known
    }

    fn lose_log(
        &mut self,
        peer: u64,
        down_us_max: u64,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) {
        self.count += 1;
        cluster.crash_for(peer, 1_000, down_us_max, cx);
        cx.nodes[peer].dir = MemDir::new();
        if cx.rng.percent(50) {
            cx.nodes[peer].cached_state = None;
        }
    }

    /// Partitions one of three voters while the other two commit. Then one of those two loses its
    /// log and the other crashes, so that no running voter has the committed entries.
    pub fn fault_lost_vote(&self, cx: &mut Context) -> bool {
        let voters = cx.voters();
        let leader = cx.leader();
        let Some(leader) = leader else { return false };
        if voters.len() != 3 || !self.may_lose_a_log(cx) {
            return false;
        }
        let others: Vec<u64> = voters.into_iter().filter(|voter| *voter != leader).collect();
        let Some(partitioned) = cx.rng.pick(&others).copied() else { return false };
        let Some(loser) = others.into_iter().find(|voter| *voter != partitioned) else {
            return false;
        };
        let duration_us = cx.rng.range(500_000, 2 * cx.plan.lease_ms * 1000);
        for voter in [leader, loser] {
            cx.cut(voter, partitioned, duration_us);
            cx.cut(partitioned, voter, duration_us);
        }
        cx.schedule_service_event(leader, duration_us, ServiceEvent::LoseLog { voter: loser });
        true
    }

    /// Crashes the leader at the moment at which another voter loses its log.
    pub fn lose_log_and_leader(
        &mut self,
        leader: u64,
        voter: u64,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) {
        let is_possible = cx.peers[voter].alive && cx.nodes[leader].is_leader();
        if cx.is_calm() || !is_possible || !self.may_lose_a_log(cx) {
            return;
        }
        self.lose_log(voter, 300_000, cluster, cx);
        cluster.crash_for(leader, 2_000_000, 5_000_000, cx);
    }
}

pub fn fault_leader_crash(cluster: &mut SimCluster, cx: &mut Context) -> bool {
    let Some(leader) = cx.leader() else { return false };
    cluster.crash_for(leader, 1_000, 4_000_000, cx);
    true
}

/// Partitions the leader from the rest, sometimes together with one other peer.
pub fn fault_leader_isolation(cx: &mut Context) -> bool {
    let Some(leader) = cx.leader() else { return false };
    let other = cx.random_peer();
    let with = if cx.rng.percent(30) { other } else { leader };
    let one_way = cx.rng.percent(30);
    let duration_us = cx.rng.range(200_000, 3 * cx.plan.lease_ms * 1000);
    for p in (0..cx.plan.peers).filter(|p| *p != leader && *p != with) {
        for side in [leader, with] {
            cx.cut(side, p, duration_us);
            if !one_way {
                cx.cut(p, side, duration_us);
            }
        }
    }
    true
}

/// Crashes a majority of the voters at once.
pub fn fault_voters_crash(cluster: &mut SimCluster, cx: &mut Context) -> bool {
    let mut voters = cx.voters();
    if voters.is_empty() {
        return false;
    }
    let count = voters.len() / 2 + 1;
    for _ in 0..count {
        let at = cx.rng.below(voters.len() as u64) as usize;
        let peer = voters.swap_remove(at);
        if cx.peers[peer].alive {
            cluster.crash_for(peer, 1_000, 5_000_000, cx);
        }
    }
    true
}

/// Drops all messages between metadata services for a while. The data path is not affected.
pub fn fault_meta_outage(cx: &mut Context) -> bool {
    let duration_us = cx.rng.range(500_000, 6 * cx.plan.lease_ms * 1000);
    let until = cx.now_us + duration_us;
    cx.net.meta_outage_until_us = cx.net.meta_outage_until_us.max(until);
    true
}

pub fn fault_stalled_supervisor(meta: &mut Metadata, cx: &mut Context) -> bool {
    let peer = cx.random_peer();
    let until_us = cx.now_us + cx.rng.range(100_000, 4_000_000);
    meta.stall(peer, until_us);
    true
}

/// Suspends the leader's control plane for a while.
pub fn fault_control_outage(control: &mut ControlPlane, cx: &mut Context) -> bool {
    let duration_us = cx.rng.range(500_000, 8_000_000);
    control.suspend_until(cx.now_us + duration_us);
    true
}

/// Partitions the peer of an active head, alone or with the leader, while its volume is taken
/// over elsewhere. The leader may also pause or crash.
pub fn fault_forced_takeover(
    control: &mut ControlPlane,
    cluster: &mut SimCluster,
    cx: &mut Context,
) -> bool {
    let now_us = cx.now_us;
    if cx.net.forced_takeover.as_ref().is_some_and(|one| one.until_us > now_us) {
        return false;
    }
    let heads = cx.heads.values().filter(|head| head.active);
    let heads: Vec<_> = heads.map(|head| (head.peer, head.volume)).collect();
    let Some((peer, volume)) = cx.rng.pick(&heads).copied() else { return false };
    let Some(leader) = cx.leader() else { return false };
    let side = side_of(peer, leader, cx);
    let lease_us = cx.plan.lease_ms * 1000;
    let duration_us = cx.rng.range(2 * lease_us, 5 * lease_us);
    isolate(&side, duration_us, &mut cluster.connections, cx);
    match cx.rng.below(3) {
        // The leader pauses long enough for the other side to replace it.
        0 if side.contains(&leader) => {
            let pause = cx.rng.range(lease_us, duration_us);
            let until_us = &mut cx.peers[leader].paused_until_us;
            *until_us = (now_us + pause).max(*until_us);
        }
        1 if !side.contains(&leader) => {
            cluster.crash_peer(leader, cx);
            cx.schedule(duration_us, Event::Restart { peer: leader });
        }
        _ => {}
    }
    let until_us = now_us + duration_us;
    let before = cx.rng.range(lease_us / 2, lease_us);
    let partial_heal_us = cx.rng.percent(75).then_some(until_us - before);
    cx.net.forced_takeover = Some(ForcedTakeover { volume, side, until_us, partial_heal_us });
    control.suspend_at_least_until(until_us);
    true
}

/// Chooses the partitioned peers. They include the leader only if the others can elect a new
/// one.
fn side_of(peer: u64, leader: u64, cx: &mut Context) -> BTreeSet<u64> {
    let voters = cx.voters();
    let left = voters.iter().filter(|v| **v != peer && **v != leader).count();
    let with_leader = left * 2 > voters.len() && cx.rng.percent(60);
    if with_leader { [peer, leader].into() } else { [peer].into() }
}

fn isolate(
    side: &BTreeSet<u64>,
    duration_us: u64,
    connections: &mut Connections,
    cx: &mut Context,
) {
    for peer in side {
        for other in (0..cx.plan.peers).filter(|p| !side.contains(p)) {
            cx.cut(*peer, other, duration_us);
            cx.cut(other, *peer, duration_us);
        }
    }
    connections.time_out_all(50_000, 400_000, cx);
}

/// Attaches a volume to a peer that still has a fenced device of an earlier attachment.
pub fn fault_reattach(cluster: &mut SimCluster, cx: &mut Context) -> bool {
    let Some(volume) = cx.random_volume() else { return false };
    let Some(held) = observe_volume(volume, cx).and_then(|status| status.attachment) else {
        return false;
    };
    let fenced = (0..cx.plan.peers).filter(|p| cluster.is_fenced_at(*p, volume));
    let fenced: Vec<u64> = fenced.collect();
    let Some(peer) = cx.rng.pick(&fenced).copied() else { return false };
    attach(volume, peer, Some(held.generation), cluster, cx);
    true
}

/// Disconnects a joiner from its source while another member of the PG is evicted. A restart of
/// the join that names the old PG epoch is then rejected.
pub fn fault_interrupted_join(cluster: &mut SimCluster, cx: &mut Context) -> bool {
    let Some(leader) = cx.leader() else { return false };
    let joins = cx.committed.records.values().filter(|record| record.in_sync.len() > 1);
    let joins = joins.filter_map(|record| Some((record.pg, record.joining?.disk)));
    let joins: Vec<_> = joins.collect();
    let Some((pg, joiner)) = cx.rng.pick(&joins).copied() else { return false };
    let record = &cx.committed.records[&pg];
    let in_sync = record.in_sync.clone();
    let epoch = record.epoch;
    let sources = cluster.connections.matching(|requester, disk| {
        requester == Requester::Member(joiner) && in_sync.contains(&disk)
    });
    let used = |disk| sources.iter().any(|(_, source)| *source == disk);
    let Some(other) = in_sync.iter().copied().find(|disk| !used(*disk)) else { return false };
    cluster.propose(leader, eviction(other, pg, epoch), cx);
    for (requester, source) in sources {
        cluster.connections.break_connection(requester, source, cx);
    }
    true
}
