//! The operator's side of a forced takeover. While a head's peer is partitioned, the operator keeps
//! attaching its volume elsewhere and evicting its replicas. `fault_forced_takeover` starts this.

use std::collections::BTreeSet;

use shoal_meta::state::{Command, RemovalReason, Target};
use shoal_types::VolumeId;

use crate::cluster::SimCluster;
use crate::cluster::services::number_of;
use crate::cluster::services::sim_peer::Continuation;

#[derive(Clone, Debug)]
pub struct ForcedTakeover {
    pub volume: VolumeId,
    /// The partitioned peers.
    pub side: BTreeSet<u64>,
    pub until_us: u64,
    /// From this time metadata messages cross the partition again. If set, long messages to the
    /// partitioned peers are delayed, also after the partition ends.
    pub partial_heal_us: Option<u64>,
}

/// Time for which the takeover still affects clients and messages after the partition ends.
const AFTERMATH_US: u64 = 2_000_000;
/// A message size above that of an acknowledgement and below that of a state update.
const LONG_BYTES: usize = 128;
/// Extra latency of a long message.
const LONG_MESSAGE_DELAY_US: u64 = 1_500_000;
/// Probability, in percent, that the operator acts in a pass.
const ACTION_PERCENT: u64 = 40;

impl SimCluster {
    pub fn pursue_forced_takeover(&mut self) {
        if self.healing {
            self.services().forced_takeover = None;
        }
        let now_us = self.now_us;
        let Some(forced_takeover) = self.services().forced_takeover.clone() else { return };
        if forced_takeover.until_us + AFTERMATH_US < now_us {
            self.services().forced_takeover = None;
        }
        if forced_takeover.until_us < now_us || !self.rng.percent(ACTION_PERCENT) {
            return;
        }
        let side = &forced_takeover.side;
        let others = (0..self.plan.peers).filter(|p| !side.contains(p));
        let others: Vec<u64> = others.filter(|p| self.peers[*p as usize].alive).collect();
        let Some(by) = self.rng.pick(&others).copied() else { return };
        self.take_from(&forced_takeover, by);
        self.evict_replicas(&forced_takeover, by);
    }

    fn take_from(&mut self, forced_takeover: &ForcedTakeover, by: u64) {
        let held = self.observe_volume(forced_takeover.volume).and_then(|status| status.attachment);
        let held = held.filter(|held| forced_takeover.side.contains(&number_of(held.peer)));
        if let Some(held) = held {
            self.attach(forced_takeover.volume, by, Some(held.generation));
        }
    }

    fn evict_replicas(&mut self, forced_takeover: &ForcedTakeover, by: u64) {
        for pg in self.pgs() {
            let record = &self.committed.records[&pg];
            let epoch = record.epoch;
            let cut = |disk: &&shoal_types::DiskId| {
                forced_takeover.side.contains(&self.plan.peer_of(**disk))
            };
            let disk = record.in_sync.iter().find(cut).copied();
            if let Some(disk) = disk
                && record.in_sync.len() > 1
            {
                let target = Target::Disk(disk);
                let reason = RemovalReason::Ordered;
                let command = Command::PgRemove { target, reason, only: Some(vec![(pg, epoch)]) };
                self.propose(by, command, Continuation::Nothing);
            }
        }
    }

    /// Returns the extra latency of a metadata message of `bytes` bytes to peer `to`, in
    /// microseconds.
    pub fn long_message_delay_us(&self, to: u64, bytes: usize) -> u64 {
        let forced_takeover =
            self.meta.services().and_then(|services| services.forced_takeover.as_ref());
        let hit =
            forced_takeover.is_some_and(|c| c.partial_heal_us.is_some() && c.side.contains(&to));
        if hit && bytes > LONG_BYTES { LONG_MESSAGE_DELAY_US } else { 0 }
    }

    /// Returns whether metadata messages already cross the partition, which data messages do not
    /// yet.
    pub fn is_partially_healed(&self, from: u64, to: u64) -> bool {
        let forced_takeover =
            self.meta.services().and_then(|services| services.forced_takeover.as_ref());
        forced_takeover.is_some_and(|forced_takeover| {
            let involves_side =
                forced_takeover.side.contains(&from) || forced_takeover.side.contains(&to);
            let since =
                forced_takeover.partial_heal_us.is_some_and(|from_us| from_us <= self.now_us);
            involves_side && since && forced_takeover.until_us > self.now_us
        })
    }

    /// Returns whether clients only read at this head. A write there could not complete, and would
    /// block the reads that might expose stale data.
    pub fn only_reads_at(&self, head: u64) -> bool {
        let forced_takeover =
            self.meta.services().and_then(|services| services.forced_takeover.as_ref());
        let peer = self.heads.get(&head).map(|head| head.peer);
        forced_takeover.is_some_and(|forced_takeover| {
            peer.is_some_and(|peer| forced_takeover.side.contains(&peer))
        })
    }
}
