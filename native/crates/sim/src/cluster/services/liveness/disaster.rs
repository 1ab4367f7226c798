//! Destroys all in-sync replicas of a PG under running heads, and checks what clients see once the
//! operator has given it up (rules 40 and 41). Every block is either unchanged or fails with EIO, and
//! a lost block can be overwritten.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::head::{ClientError, ClientOp, ClientReply, HeadEvent};
use shoal_meta::local::chain_of;
use shoal_meta::state::{ClusterState, Command, RemovalReason, Target};
use shoal_types::{BLOCK_BYTES, DiskId, VolumeId};

use super::STAGE_US;
use crate::check::value::{SECTORS, fill};
use crate::cluster::SimCluster;
use crate::cluster::clients::sector_values;

/// Marks the IDs of these requests, which share the heads with those of the clients.
const REQUEST_ID_BIT: u64 = 1 << 61;
/// The number of blocks of each volume that are checked.
const BLOCKS_MAX: u64 = 6;
/// The value that overwrites a lost block.
const NEW_VALUE: u64 = 1 << 40;

/// The value of each sector of a block, or `None` if the read failed with EIO.
type Content = Option<Vec<u64>>;

impl SimCluster {
    pub(super) fn survive_disaster(&mut self) {
        // The atlas no longer protects any replica, so no earlier fault may stay armed.
        self.disks.values_mut().for_each(|disk| disk.store.undo_damage());
        // A shared volume takes requests only through its forwarders.
        let mut blocks: Vec<(VolumeId, u64)> = Vec::new();
        if self.plan.shared.is_none() {
            for (volume, record) in &self.committed.volumes {
                blocks.extend(
                    (0..record.used.min(BLOCKS_MAX)).map(|at| (*volume, at * self.plan.stride)),
                );
            }
        }
        let before: BTreeMap<_, _> =
            blocks.into_iter().map(|at| (at, self.read_block(at))).collect();
        if !self.destroy_a_pg() {
            return;
        }
        // A full disk may never finish its resync.
        let can_run_full = self.plan.can_run_full();
        self.advise_until("a healthy cluster", |cluster| {
            let is_served = cluster
                .committed
                .records
                .values()
                .all(|record| record.is_served_by(|disk| cluster.is_serving(disk)));
            cluster.is_whole() || (can_run_full && is_served)
        });
        let lost: BTreeSet<_> =
            before.keys().copied().filter(|at| self.is_in_lost_range(at.0, at.1)).collect();
        if !can_run_full && self.rng.percent(50) {
            self.flatten_clones();
        }
        for (at, old) in &before {
            self.check_block_after_loss(*at, old, lost.contains(at));
        }
        for at in before.into_keys() {
            if !can_run_full && self.read_block(at).is_none() {
                self.overwrite_lost_block(at);
            }
        }
    }

    /// Waits until no volume has a parent. A flatten must carry the ancestors' lost ranges (rule S19).
    fn flatten_clones(&mut self) {
        let clones = |state: &ClusterState| {
            let volumes = state.volumes().values().filter(|v| v.is_active() && v.reader.is_none());
            volumes.filter_map(|v| Some((v.id, v.parent?.is_flattening))).collect::<Vec<_>>()
        };
        self.advise_until("flattened clones", |cluster| {
            let Some(clones) = cluster.newest(clones) else { return false };
            for (volume, _) in clones.iter().filter(|(_, is_flattening)| !is_flattening) {
                cluster.propose_at_leader(Command::FlattenVolume { volume: *volume });
                *cluster.counts.faults.entry("flatten after a loss").or_default() += 1;
            }
            clones.is_empty()
        });
    }

    /// Wipes the in-sync members of a PG. One other disk stays, which may hold a stale replica.
    fn destroy_a_pg(&mut self) -> bool {
        let serving = self.newest(|state| self.eligible_disks(state).map(|disk| disk.id).collect());
        let (serving, pgs): (Vec<DiskId>, _) = (serving.unwrap_or_default(), self.pgs());
        let (Some(spared), Some(pg)) =
            (self.rng.pick(&serving).copied(), self.rng.pick(&pgs).copied())
        else {
            return false;
        };
        self.services().control_outage_until_us = self.now_us + 2_000_000;
        let (target, reason) = (Target::Disk(spared), RemovalReason::Ordered);
        let only = Some(vec![(pg, self.committed.records[&pg].epoch)]);
        self.propose_at_leader(Command::PgRemove { target, reason, only });
        self.pass(1_000_000);
        let victims = self.committed.records[&pg].in_sync.clone();
        if victims.contains(&spared) {
            return false;
        }
        self.note(|| format!("{pg} loses {victims:?}"));
        *self.counts.faults.entry("destroyed PG").or_default() += 1;
        for id in &victims {
            self.crash_member(*id);
            let disk = self.disk(*id);
            disk.is_dead = true;
            disk.original = None;
            disk.old_image = None;
            disk.store.wipe();
        }
        victims.into_iter().for_each(|id| self.open_disk(id));
        true
    }

    fn check_block_after_loss(&mut self, at: (VolumeId, u64), old: &Content, may_be_lost: bool) {
        let ((volume, block), now) = (at, self.read_block(at));
        let pg = self.pg_of(volume, block);
        let chain = self.newest(|state| chain_of(state, state.volumes().get(&volume)?)).flatten();
        let Some(chain) = chain else { return };
        let is_lost = block < chain.lost.end_in(pg.index);

        if now != *old && (now.is_some() || !may_be_lost) {
            return self.fail(format!("block {at:?} held {old:?}, and after the loss {now:?}"));
        }
        if is_lost && now.is_some() {
            self.fail(format!("block {at:?} was lost, but reads as {now:?}"));
        }
    }

    /// In an erasure-coded PG it writes the whole row, whose other blocks may be lost too (rule E6).
    fn overwrite_lost_block(&mut self, at: (VolumeId, u64)) {
        let (volume, block) = at;
        let layout = self.committed.records[&self.pg_of(volume, block)].layout;
        let row = layout.map(|layout| layout.blocks_of(layout.rows_of(block..block + 1)));
        let row = row.unwrap_or(block..block + 1);
        let blocks = row.end.min(self.volume_blocks(volume)) - row.start;
        let (offset, len) = (row.start * BLOCK_BYTES as u64, blocks * BLOCK_BYTES as u64);
        let (value, op) = if self.rng.percent(50) {
            (0, ClientOp::Zero { offset, len })
        } else {
            (NEW_VALUE, ClientOp::Write { offset, data: fill(NEW_VALUE, blocks * SECTORS) })
        };
        let written = self.call_head(volume, &op);
        let now = self.read_block(at);
        if now != Some(vec![value; SECTORS as usize]) {
            self.fail(format!(
                "lost block {at:?} was overwritten ({written:?}), and holds {now:?}"
            ));
        }
    }

    fn read_block(&mut self, (volume, block): (VolumeId, u64)) -> Content {
        let op = ClientOp::Read { offset: block * BLOCK_BYTES as u64, len: BLOCK_BYTES as u32 };
        match self.call_head(volume, &op)? {
            Ok(ClientReply::Read(segments)) => sector_values(&segments),
            Err(ClientError::BadBlock { .. }) => None,
            other => {
                self.fail(format!("{op:?} of volume {volume} was answered with {other:?}"));
                None
            }
        }
    }

    /// Sends a request to the volume's newest head, until one that stays the head answers it.
    fn call_head(
        &mut self,
        volume: VolumeId,
        op: &ClientOp,
    ) -> Option<Result<ClientReply, ClientError>> {
        let deadline_us = self.now_us + STAGE_US;
        let mut placement_due_us = self.now_us + super::CHECK_US;
        while self.failure.is_none() && self.now_us < deadline_us {
            let Some(head) = self.targets_of(volume).last().copied() else {
                self.pass(super::CHECK_US);
                continue;
            };
            self.liveness().last_request += 1;
            let op_id = REQUEST_ID_BIT | self.liveness().last_request;
            self.head_event(head, HeadEvent::Request { op_id, op: op.clone() });
            while self.liveness().reply.is_none()
                && self.heads.contains_key(&head)
                && self.failure.is_none()
                && self.now_us < deadline_us
            {
                // A write waits for `min_in_sync` replicas, and their disks may only now be reformatted.
                if self.now_us >= placement_due_us {
                    placement_due_us = self.now_us + super::CHECK_US;
                    self.complete_restarted_pgs();
                }
                self.pass(1_000);
            }
            match self.liveness().reply.take() {
                None | Some(Err(ClientError::Fenced | ClientError::Closed)) => {
                    self.pass(super::CHECK_US)
                }
                reply => return reply,
            }
        }
        self.fail(format!("{op:?} of volume {volume} is not answered"));
        None
    }

    pub fn is_liveness_request(&self, op_id: u64) -> bool {
        op_id >> 61 == 1
    }

    pub fn on_liveness_reply(&mut self, op_id: u64, result: Result<ClientReply, ClientError>) {
        if op_id == REQUEST_ID_BIT | self.liveness().last_request {
            self.liveness().reply = Some(result);
        }
    }
}
