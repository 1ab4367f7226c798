//! Fault injection. Each [`Event::Fault`] picks one kind of fault by the weights of the plan and
//! schedules the next. This module has the table of all kinds, and the process and partition
//! faults.

mod atlas;
mod disk;
mod last_replica;
mod link;
mod peer_rollback;

use shoal_engine::head::HeadEvent;
use shoal_types::DiskId;

use super::SimCluster;
use super::event::Event;
use crate::plan::Plan;
use crate::store::DiskFault;
pub use atlas::held_value;
pub use peer_rollback::PeerRollback;

/// Injects one fault. Returns `false` if there was no suitable target.
type Apply = fn(&mut SimCluster) -> bool;

fn kinds(plan: &Plan) -> [(u64, &'static str, Apply); 48] {
    let w = &plan.weights;
    let extra = &plan.scenario.weights;
    [
        (w.crash, "crash", SimCluster::fault_crash),
        (w.head_crash, "head crash", SimCluster::fault_head_crash),
        (w.partition, "partition", SimCluster::fault_partition),
        (w.pause, "pause", SimCluster::fault_pause),
        (w.break_connection, "broken connection", SimCluster::fault_connection),
        (w.takeover, "takeover", SimCluster::fault_takeover),
        (w.removal, "removal", SimCluster::fault_removal),
        (w.clock_jump, "clock jump", SimCluster::fault_clock_jump),
        (w.clock_stop, "clock stop", SimCluster::fault_clock_stop),
        (w.wipe, "wiped disk", SimCluster::fault_wipe),
        (w.old_image, "old image", SimCluster::fault_old_image),
        (w.swapped_disks, "swapped disks", SimCluster::fault_swapped_disks),
        (w.slow_disk, "slow disk", SimCluster::fault_slow_disk),
        (w.stalled_disk, "stalled disk", SimCluster::fault_stalled_disk),
        (w.disk_error, "write error", |w| w.fault_disk_io(DiskFault::WriteError)),
        (w.read_error, "read error", |w| w.fault_disk_io(DiskFault::ReadError)),
        (w.rot, "bit rot", |w| w.fault_disk_io(DiskFault::Rot)),
        (w.lost_write, "lost write", |w| w.fault_disk_io(DiskFault::LostWrite)),
        (w.torn_write, "torn write", |w| w.fault_disk_io(DiskFault::TornWrite)),
        (w.misdirected_write, "misdirected write", |w| {
            w.fault_disk_io(DiskFault::MisdirectedWrite)
        }),
        (extra.clogged_link, "clogged link", SimCluster::fault_clogged_link),
        (extra.cut_off, "cut off", SimCluster::fault_cut_off),
        (extra.concurrent_takeover, "concurrent takeover", SimCluster::fault_concurrent_takeover),
        (extra.resize, "resize", SimCluster::fault_resize),
        (extra.delete, "delete", SimCluster::fault_delete),
        (extra.leader_crash, "leader crash", SimCluster::fault_leader_crash),
        (extra.leader_isolation, "leader isolation", SimCluster::fault_leader_isolation),
        (extra.voters_crash, "most voters crash", SimCluster::fault_voters_crash),
        (extra.meta_outage, "metadata outage", SimCluster::fault_meta_outage),
        (extra.lost_log, "lost consensus log", SimCluster::fault_lost_log),
        (extra.wall_clock, "wall clock", SimCluster::fault_wall_clock),
        (extra.control_outage, "control plane outage", SimCluster::fault_control_outage),
        (extra.forced_takeover, "forced takeover", SimCluster::fault_forced_takeover),
        (extra.reattach, "reattachment", SimCluster::fault_reattach),
        (extra.lost_vote, "lost vote", SimCluster::fault_lost_vote),
        (extra.interrupted_join, "interrupted join", SimCluster::fault_interrupted_join),
        (extra.last_replica_down, "last replica down", SimCluster::fault_last_replica_down),
        (extra.graceful_shutdown, "graceful shutdown", SimCluster::fault_graceful_shutdown),
        (extra.drain, "drained disk", SimCluster::fault_drain),
        (extra.dead_disk, "dead disk", SimCluster::fault_dead_disk),
        (extra.lost_voters, "lost voters", SimCluster::fault_lost_voters),
        (extra.add_peer, "added peer", SimCluster::fault_add_peer),
        (extra.decommission, "decommissioned peer", SimCluster::fault_decommission),
        (extra.swapped_blocks, "swapped blocks", SimCluster::fault_swapped_blocks),
        (plan.split_weight, "split", SimCluster::fault_split),
        (plan.peer_rollback_weight, "peer rolled back", SimCluster::fault_peer_rollback),
        (
            plan.snapshots.map_or(0, |plan| plan.stalled_supervisor_weight),
            "stalled supervisor",
            SimCluster::fault_stalled_supervisor,
        ),
        (
            plan.shared.map_or(0, |plan| plan.fault_weight),
            "shared volume",
            SimCluster::fault_shared,
        ),
    ]
}

impl SimCluster {
    /// Injects one random fault and schedules the next, unless the cluster is healing.
    pub fn inject_fault(&mut self) {
        if self.healing {
            return;
        }
        let wait = self.rng.below(self.plan.fault_every_us * 2) + 1;
        self.schedule(wait, Event::Fault);
        self.maybe_clone_peer();
        if self.plan.audits {
            self.audit_random_chunk();
        }
        let kinds = kinds(&self.plan);
        let total: u64 = kinds.iter().map(|(weight, ..)| weight).sum();
        if total == 0 {
            return;
        }
        let mut at = self.rng.below(total);
        for (weight, name, apply) in kinds {
            if at < weight {
                self.note(|| format!("fault: {name}"));
                if apply(self) {
                    *self.counts.faults.entry(name).or_default() += 1;
                }
                return;
            }
            at -= weight;
        }
    }

    pub fn random_disk(&mut self) -> DiskId {
        DiskId(self.rng.below(self.plan.disks()) + 1)
    }

    pub fn random_peer(&mut self) -> u64 {
        let peers = self.admitted_peers();
        self.rng.below(peers)
    }

    fn fault_crash(&mut self) -> bool {
        let all = self.rng.percent(8);
        let peer = self.random_peer();
        let mut hit = false;
        for p in 0..self.plan.peers {
            if (all || p == peer) && self.peers[p as usize].alive {
                self.crash_peer(p);
                let long = self.rng.percent(30);
                let max = if long { 8_000_000 } else { 400_000 };
                let down = self.rng.range(1_000, max);
                self.schedule(down, Event::Restart { peer: p });
                hit = true;
            }
        }
        hit
    }

    fn fault_head_crash(&mut self) -> bool {
        let heads: Vec<u64> = self.heads.keys().copied().collect();
        let head = self.rng.pick(&heads).copied();
        head.is_some_and(|head| self.drop_head(head).is_some())
    }

    fn fault_partition(&mut self) -> bool {
        let sides = self.plan.peers + 1;
        let a = self.rng.below(sides);
        let b = self.rng.below(sides);
        let pairs: Vec<(u64, u64)> = match self.rng.below(4) {
            // Cut one link, in one direction or in both.
            0 => vec![(a, b)],
            1 => vec![(a, b), (b, a)],
            // Isolate one peer.
            2 => (0..sides).flat_map(|p| [(a, p), (p, a)]).collect(),
            // Split the cluster in two.
            _ => {
                let split = self.rng.next_u64();
                let side = |p: u64| split >> p & 1;
                let all = (0..sides).flat_map(|x| (0..sides).map(move |y| (x, y)));
                all.filter(|(x, y)| side(*x) != side(*y)).collect()
            }
        };
        let duration_us = self.rng.range(50_000, 4_000_000);
        for (from, to) in pairs {
            if from != to {
                self.net.block(from, to);
                self.schedule(duration_us, Event::Heal { from, to });
            }
        }
        let hit = self.net.connections_where(|_, _| true);
        for (requester, disk) in hit {
            let after = self.rng.range(100_000, 900_000);
            self.schedule_connection_check(requester, disk, after);
        }
        true
    }

    fn fault_pause(&mut self) -> bool {
        let peer = self.random_peer();
        let duration_us = self.rng.range(10_000, 5_000_000);
        // Never shorten a pause: newly deferred events would overtake those already deferred.
        let until_us = &mut self.peers[peer as usize].paused_until_us;
        *until_us = (self.now_us + duration_us).max(*until_us);
        for (requester, disk) in self.net.connections_where(|_, d| self.plan.peer_of(d) == peer) {
            let after = self.rng.range(300_000, 900_000);
            if after < duration_us {
                // The connection times out during the pause.
                self.schedule_connection_check(requester, disk, after);
            }
        }
        true
    }

    fn fault_connection(&mut self) -> bool {
        let all = self.net.connections_where(|_, _| true);
        let hit = self.rng.pick(&all).copied();
        hit.map(|(requester, disk)| self.break_connection(requester, disk)).is_some()
    }

    fn fault_takeover(&mut self) -> bool {
        if self.has_services() {
            return self.fault_attachment(1);
        }
        let at = self.rng.below(self.committed.volumes.len().max(1) as u64) as usize;
        let Some(volume) = self.committed.volumes.keys().nth(at).copied() else { return false };
        if self.plan.confirmed_reads {
            let peer = self.random_peer();
            self.grant_head(volume, peer);
            return true;
        }
        let of = |(id, h): (&u64, &super::HeadProcess)| (h.volume == volume).then_some(*id);
        let heads: Vec<u64> = self.heads.iter().filter_map(of).collect();
        let Some(head) = self.rng.pick(&heads).copied() else { return false };
        let local = self.peers[self.heads[&head].peer as usize].clock.local_us(self.now_us);
        let deadline_us = local + self.rng.below(500_000);
        self.head_event(head, HeadEvent::Close { deadline_us });
        true
    }

    fn fault_removal(&mut self) -> bool {
        if self.has_services() {
            return self.fault_operator_eviction();
        }
        let pgs = self.pgs();
        let pg = self.rng.pick(&pgs).copied().expect("there is a PG");
        let in_sync = self.committed.records[&pg].in_sync.clone();
        let disk = self.rng.pick(&in_sync).copied().expect("never empty");
        let record = self.committed.records.get_mut(&pg).expect("listed");
        let removed = record.remove(disk, None).is_ok();
        if removed {
            self.counts.removals += 1;
            self.publish_view(pg);
        }
        removed
    }
}
