//! Trials that exceed the redundancy of one block in the idle cluster, with faults that the random ones
//! almost never combine. The ordinary checks follow, so a block must read as it was written or fail.

use shoal_types::{DiskId, Layout, PgId, VolumeId};

use super::Simulation;
use super::way_out::submit;
use crate::Exemption;
use crate::context::Context;
use crate::operator::eviction;
use crate::oracle::publish_view;
use crate::plan::Plan;
use crate::store::image::BlockKey;

/// The time within which each step of a trial must be complete.
const STEP_US_MAX: u64 = 90_000_000;
/// The time in which the members commit an idle head's last write.
const SETTLE_US: u64 = 2_000_000;

#[derive(Clone, Copy)]
pub enum DoubleFault {
    /// A small write changes only shards that are then lost (rule 50).
    UntracedWrite(Layout),
    /// A write reaches one replica, and is corrupted there while the others are down (rule 52).
    CorruptLastWrite,
}

/// What happens to the member that holds the written block in [`DoubleFault::UntracedWrite`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holder {
    Wiped,
    /// It misses the write, and takes part in the salvage.
    Stale,
    /// It misses the write, and returns after the salvage.
    Late,
}

/// The block that a trial writes.
#[derive(Clone, Copy, Debug)]
struct Victim {
    volume: VolumeId,
    block: u64,
    pg: PgId,
}

impl DoubleFault {
    /// Returns the trial that suits the plan. Only the metadata service records lost ranges, and only the
    /// oracle evicts replicas while most peers are down.
    pub fn of(plan: &Plan) -> Option<Self> {
        let is_plain = plan.snapshots.is_none() && plan.shared.is_none() && plan.sites.is_none();
        if !is_plain || plan.can_run_full() || plan.has_tie_breaker || plan.scenario.recovers {
            return None;
        }
        match (plan.layout, plan.scenario.services) {
            (Some(layout), true) => Some(Self::UntracedWrite(layout)),
            (None, false) if !plan.production_store => Some(Self::CorruptLastWrite),
            _ => None,
        }
    }
}

impl Simulation {
    pub fn try_double_fault(&mut self, fault: DoubleFault, cx: &mut Context) {
        // The operator is about to delete the volumes after an earlier loss.
        if !cx.beyond_redundancy.is_empty() || !self.cluster.checks.atlas.exposed().is_empty() {
            return;
        }
        let Some(volume) = cx.random_volume() else { return };
        cx.disks.values_mut().for_each(|disk| disk.store.disarm());
        let block = cx.rng.below(cx.committed.volumes[&volume].used) * cx.plan.stride;
        let victim = Victim { volume, block, pg: cx.pg_of(volume, block) };
        match fault {
            DoubleFault::UntracedWrite(layout) => self.lose_changed_shards(layout, victim, cx),
            DoubleFault::CorruptLastWrite => self.corrupt_last_write(victim, cx),
        }
    }

    fn lose_changed_shards(&mut self, layout: Layout, victim: Victim, cx: &mut Context) {
        let pg = victim.pg;
        let record = cx.committed.records[&pg].clone();
        let with_shard = |shard: u8| {
            let row = layout.row_of(victim.block);
            let member = record.members.iter().find(|m| layout.shard_at(m.position, row) == shard);
            member.expect("every position has a member").disk
        };
        let holder = with_shard(layout.shard_of(victim.block));
        let mut wiped: Vec<DiskId> = (layout.data..layout.width()).map(with_shard).collect();
        let mut fates = vec![Holder::Wiped];
        if cx.plan.min_in_sync < u32::from(layout.width()) {
            fates.push(Holder::Stale);
            // A salvage without the holder needs a wiped disk that has been reformatted.
            fates.extend((layout.parity >= 2).then_some(Holder::Late));
        }
        let fate = *cx.rng.pick(&fates).expect("the list is not empty");
        cx.note(|| format!("{victim:?} loses its parity, and {holder} is {fate:?}"));
        cx.counts.add_fault("untraced write lost");
        cx.joins_held_until_us = u64::MAX;
        if fate == Holder::Wiped {
            wiped.push(holder);
        } else {
            self.pass_until("the eviction", cx, |sim, cx| {
                let record = &cx.committed.records[&pg];
                let is_out = !record.is_in_sync(holder);
                sim.cluster.propose_at_leader(eviction(holder, pg, record.epoch), cx);
                is_out
            });
        }
        self.access(victim, true, cx);
        self.pass(SETTLE_US, cx);
        self.wipe_disks(&wiped, victim.block.is_multiple_of(2), cx);
        if fate == Holder::Late {
            self.cluster.crash_member(holder, cx);
        }
        cx.joins_held_until_us = 0;
        self.pass_until("the salvage", cx, |sim, cx| {
            sim.way_out.advance(&mut sim.operator, &mut sim.cluster, cx);
            let record = &cx.committed.records[&pg];
            record.is_served_by(|disk| cx.is_serving(disk) && !cx.disks[&disk].is_discarded)
        });
        if fate == Holder::Late {
            self.cluster.open_disk(holder, cx);
        }
        self.pass_until("the resyncs", cx, |_, cx| {
            let record = &cx.committed.records[&pg];
            record.is_in_sync(holder) || record.member(holder).is_none()
        });
        self.access(victim, false, cx);
    }

    /// Wipes the disks at once, or each after the reformat of the previous one. Blank disks that the PG
    /// cannot do without stay closed until the salvage, because their drives may only have been swapped.
    fn wipe_disks(&mut self, disks: &[DiskId], is_at_once: bool, cx: &mut Context) {
        for pg in cx.pgs() {
            cx.beyond_redundancy.insert(pg, Exemption::LastReplicaLost);
        }
        for disk in disks {
            self.cluster.crash_member(*disk, cx);
            cx.disk(*disk).discard();
            for pg in cx.pgs() {
                self.cluster.checks.atlas.keep_a_good_replica(pg, cx);
            }
            self.cluster.open_disk(*disk, cx);
            if !is_at_once && Some(disk) != disks.last() {
                self.pass_until("a reformat", cx, |_, cx| cx.is_serving(*disk));
            }
        }
    }

    /// If the write was never acknowledged, the block must be readable once the other replicas are back.
    /// If the one replica has acknowledged it alone, the block must not return to its old data.
    fn corrupt_last_write(&mut self, victim: Victim, cx: &mut Context) {
        let Victim { volume, block, pg } = victim;
        let key = (pg, cx.plan.layer_of(volume), block);
        let Some(head) = cx.targets_of(volume).last().copied() else { return };
        let mut others = cx.committed.records[&pg].in_sync.clone();
        let beside_head = others.iter().position(|d| cx.plan.peer_of(*d) == cx.heads[&head].peer);
        let last = others.swap_remove(beside_head.unwrap_or(0));
        if others.is_empty() || others.iter().any(|d| cx.plan.peer_of(*d) == cx.plan.peer_of(last))
        {
            return;
        }
        let is_acknowledged = cx.plan.min_in_sync == 1 && cx.rng.percent(40);
        others.iter().for_each(|disk| self.cluster.crash_peer(cx.plan.peer_of(*disk), cx));
        if is_acknowledged {
            self.evict(&others, pg, cx);
            self.access(victim, true, cx);
        } else {
            self.write_until_durable(victim, last, key, cx);
        }
        let heads = cx.heads.iter().filter(|(_, head)| head.volume == volume);
        for head in heads.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.cluster.drop_head(head, cx);
        }
        self.cluster.crash_peer(cx.plan.peer_of(last), cx);
        let record = &cx.committed.records[&pg];
        let image = cx.disks[&last].store.durable().expect("the store is a model");
        // The head may have resent the write after an eviction, or lost its lease before the write.
        let needed_others = image.blocks.get(&key).is_some_and(|entry| {
            let is_target = |disk: &DiskId| {
                record.is_in_sync(*disk) || record.member(*disk).unwrap().out_at >= entry.stamp
            };
            entry.version > image.marks[&(pg, volume)].0 && others.iter().all(is_target)
        });
        if (is_acknowledged || needed_others) && cx.disk(last).store.corrupt_block(key) {
            cx.note(|| format!("{key:?} is corrupt on {last}; acknowledged: {is_acknowledged}"));
            cx.counts.add_fault("last write corrupted");
            cx.plan.corruption = true;
            self.cluster.checks.atlas.set_last_replica_block(Some(key), cx.now_us);
        }
        self.evict(&others, pg, cx);
        self.restart(cx.plan.peer_of(last), cx);
        // The others return either before the takeover gives the block up, or well after that.
        let down_us = cx.rng.below(6_000_000) + if cx.rng.percent(50) { 20_000_000 } else { 0 };
        self.pass(down_us, cx);
        others.iter().for_each(|disk| self.restart(cx.plan.peer_of(*disk), cx));
        if is_acknowledged {
            self.pass_until("the resyncs", cx, |_, cx| {
                others.iter().all(|disk| cx.committed.records[&pg].is_in_sync(*disk))
            });
            self.access(victim, false, cx);
            self.access(victim, true, cx);
        }
    }

    /// Writes the block, and returns as soon as `disk` has stored it or the request has ended.
    fn write_until_durable(
        &mut self,
        victim: Victim,
        disk: DiskId,
        key: BlockKey,
        cx: &mut Context,
    ) {
        let version = |cx: &Context| {
            cx.disks[&disk].store.durable()?.blocks.get(&key).map(|entry| entry.version)
        };
        let old = version(cx);
        let deadline_us = cx.now_us + SETTLE_US;
        submit((victim.volume, victim.block..victim.block + 1), true, &mut self.cluster, cx);
        while cx.is_running() && version(cx) == old && cx.now_us < deadline_us {
            self.step(cx);
        }
    }

    fn evict(&mut self, disks: &[DiskId], pg: PgId, cx: &mut Context) {
        for disk in disks {
            let record = cx.committed.records.get_mut(&pg).expect("a known PG");
            if record.remove(*disk, None).is_ok() {
                publish_view(pg, &mut self.cluster.checks.atlas, cx);
            }
        }
    }

    /// Reads or writes the block through the volume's head, and returns as soon as the request has ended.
    fn access(&mut self, victim: Victim, is_write: bool, cx: &mut Context) {
        let Victim { volume, block, .. } = victim;
        let has_head = |_: &mut Self, cx: &mut Context| {
            !cx.targets_of(volume).is_empty() || !cx.committed.volumes.contains_key(&volume)
        };
        self.pass_until("a head", cx, has_head);
        submit((volume, block..block + 1), is_write, &mut self.cluster, cx);
        let deadline_us = cx.now_us + STEP_US_MAX;
        while cx.is_running() && !self.cluster.clients.is_idle() {
            if cx.now_us > deadline_us {
                return cx.fail(format!("a request for {victim:?} is not answered"));
            }
            self.step(cx);
        }
    }

    fn pass_until(
        &mut self,
        what: &str,
        cx: &mut Context,
        mut is_done: impl FnMut(&mut Self, &mut Context) -> bool,
    ) {
        let deadline_us = cx.now_us + STEP_US_MAX;
        while cx.is_running() && !is_done(self, cx) {
            if cx.now_us > deadline_us {
                let reason = self.describe_divergence(cx);
                return cx.fail(format!("the trial waits in vain for {what}: {reason}"));
            }
            self.pass(200_000, cx);
        }
    }
}
