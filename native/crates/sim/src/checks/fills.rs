//! Checks the restores that fill volumes while clients use them (`docs/internals/backups.md`, rules P1 to P8).
//!
//! The history of each block begins with its value in the backup, so the check of linearizability covers
//! most rules. This module starts those histories, and checks the rules that no history shows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use shoal_engine::head::{Chain, FillOrder};
use shoal_meta::state::{ClusterState, Fill, RestoreJob, Volume};
use shoal_types::{BLOCK_BYTES, HeadEpoch, LayerId, VolumeId};

use super::{Histories, OpKind, PendingOp, recoveries_before};
use crate::context::{Context, HeadProcess, id_of};
use crate::history::value::SECTORS;

const BLOCK: u64 = BLOCK_BYTES as u64;
/// The value of every block in the older backups of a chain. No client writes values this high.
pub const OUTDATED: u64 = 1 << 40;

/// Returns the value of a block in the backup with this number.
pub fn value_in_backup(backup: u32, block: u64) -> u64 {
    OUTDATED + (u64::from(backup) << 20) + block + 1
}

#[derive(Default)]
pub struct Fills {
    /// The last restore of each volume. A recovery may bring one back that has ended.
    restores: BTreeMap<VolumeId, Restore>,
    /// What each head knows of its volume's restore.
    orders: BTreeMap<u64, FillOrder>,
    /// The blocks that have been marked as damaged.
    damaged: BTreeSet<(VolumeId, u64)>,
    /// The volumes that the operator has asked to delete.
    deleted: BTreeSet<VolumeId>,
    /// The incarnation of the last state that was observed.
    incarnation: u32,
}

struct Restore {
    backup: u32,
    /// The blocks that clients use.
    blocks: Vec<u64>,
    /// The last record; `None` once the restore has ended.
    fill: Option<Fill>,
    was_attached: bool,
    /// For an existing volume that may still get its earlier content back: its last head with clients.
    earlier_head: Option<HeadEpoch>,
    /// The layer that it writes. An undo drops that.
    layer: Option<LayerId>,
}

impl Fills {
    /// Follows a newly committed state. Returns the kind of each new event, for the statistics.
    pub fn observe(
        &mut self,
        state: &ClusterState,
        histories: &mut Histories,
        cx: &Context,
    ) -> Vec<&'static str> {
        let mut kinds = Vec::new();
        let is_recovered =
            std::mem::replace(&mut self.incarnation, state.incarnation()) != self.incarnation;
        for job in &state.sites().restores {
            let volume = &state.volumes()[&job.volume];
            let Some(fill) = &volume.fill else { continue };
            if self.restores.get(&volume.id).is_none_or(|one| one.backup != job.source.sequence) {
                self.restores.insert(volume.id, Restore::begin(job, volume, histories, cx));
                kinds.push(if job.in_place.is_some() { "restore in place" } else { "restore" });
            }
            let restore = self.restores.get_mut(&volume.id).expect("inserted above");
            if is_recovered {
                restore.was_attached &= fill.is_used;
                restore.fill = None;
                kinds.push("recovery during a restore");
            }
            restore.follow(volume, fill, histories);
            let damaged = restore.blocks_in(&fill.damaged);
            self.damaged.extend(damaged.map(|block| (volume.id, block)));
        }
        for (id, restore) in &mut self.restores {
            let volume = state.volumes().get(id).filter(|volume| volume.is_active());
            if volume.is_some_and(|volume| volume.fill.is_some()) || restore.fill.take().is_none() {
                continue;
            }
            if volume.is_none()
                && restore.was_attached
                && !is_recovered
                && !self.deleted.contains(id)
            {
                cx.fail(format!(
                    "the undo of a restore has deleted volume {id}, which had a client"
                ));
            }
            let is_kept =
                |volume: &&Volume| volume.tree.live().any(|one| Some(one) == restore.layer);
            if volume.filter(is_kept).is_some() {
                restore.replace_content(*id, histories);
            }
            histories.end_restore(*id);
        }
        kinds
    }

    pub fn note_deletion(&mut self, volume: VolumeId) {
        self.deleted.insert(volume);
    }

    /// Records the chain that a head is about to get.
    pub fn note_chain(&mut self, head: u64, chain: &Chain) {
        match &chain.fill {
            Some(order) => self.orders.insert(head, (**order).clone()),
            None => self.orders.remove(&head),
        };
    }

    /// Returns the attempt that the head takes for the newest.
    pub fn attempt_at(&self, head: u64) -> Option<u64> {
        self.orders.get(&head)?.attempt
    }

    /// Returns whether the head has one of these blocks as missing.
    pub fn is_missing_at(&self, head: u64, blocks: Range<u64>) -> bool {
        let mut missing = self.orders.get(&head).into_iter().flat_map(|order| &order.missing);
        missing.any(|range| range.start < blocks.end * BLOCK && blocks.start * BLOCK < range.end)
    }

    /// Returns whether a request may fail at this block, because a restore has marked it as damaged.
    pub fn was_damaged(&self, volume: VolumeId, block: u64, cx: &Context) -> bool {
        self.damaged.contains(&(volume, block - block % cx.plan.stride))
    }

    /// Checks that a request that has succeeded has not overtaken one that waits for the restore (rule P4).
    pub fn check_order<'a>(
        &self,
        done: &PendingOp,
        mut in_flight: impl Iterator<Item = &'a PendingOp>,
        cx: &Context,
    ) {
        let conflicts = |earlier: &PendingOp| {
            let end = earlier.from + earlier.count;
            matches!(
                (done.kind, earlier.kind),
                (OpKind::Write(_), OpKind::Write(_) | OpKind::Read)
                    | (OpKind::Read, OpKind::Write(_))
            ) && earlier.from < done.from + done.count
                && done.from < end
                && self.is_missing_at(done.head, earlier.from / SECTORS..end.div_ceil(SECTORS))
        };
        if self.orders.contains_key(&done.head)
            && let Some(earlier) = in_flight
                .find(|one| one.head == done.head && one.start < done.start && conflicts(one))
        {
            cx.fail(format!("{done:?} has overtaken {earlier:?}, which waits for a restore"));
        }
    }
}

impl Restore {
    fn begin(job: &RestoreJob, volume: &Volume, histories: &mut Histories, cx: &Context) -> Self {
        let blocks = (0..volume.size_bytes / BLOCK).step_by(cx.plan.stride as usize).collect();
        let earlier_head = job.in_place.as_ref().map(|_| volume.head.epoch);
        let backup = job.source.sequence;
        let restore =
            Self { backup, blocks, fill: None, was_attached: false, earlier_head, layer: None };
        if earlier_head.is_none() {
            restore.start_histories(volume.id, histories);
        }
        restore
    }

    fn follow(&mut self, volume: &Volume, fill: &Fill, histories: &mut Histories) {
        self.was_attached |= !volume.attachments.is_empty();
        // No attempt begins before an existing volume has been saved.
        if fill.writer.is_some() {
            self.layer = Some(volume.tree.top);
        }
        if fill.is_used {
            self.replace_content(volume.id, histories);
        }
        if self.earlier_head.is_none() {
            histories.continue_restore(volume.id);
        }
        // By resuming after a recovery, the operator gives up the writes to the missing blocks (rule P6).
        let old = self.fill.replace(fill.clone());
        if old.is_some_and(|old| old.is_used && old.incarnation != fill.incarnation) {
            for block in self.blocks_in(&fill.missing) {
                histories.allow_overwrite(volume.id, block, value_in_backup(self.backup, block));
            }
        }
    }

    /// Begins the new timeline of an existing volume, unless that has begun.
    fn replace_content(&mut self, volume: VolumeId, histories: &mut Histories) {
        if let Some(head_epoch) = self.earlier_head.take() {
            histories.roll_back(volume, head_epoch);
            self.start_histories(volume, histories);
        }
    }

    fn start_histories(&self, volume: VolumeId, histories: &mut Histories) {
        for &block in &self.blocks {
            histories.start_block_with(volume, block, value_in_backup(self.backup, block));
        }
        histories.continue_restore(volume);
    }

    fn blocks_in(&self, ranges: &[(u64, u64)]) -> impl Iterator<Item = u64> {
        let is_within = move |block: &u64| {
            ranges.iter().any(|(offset, len)| (*offset..offset + len).contains(&(block * BLOCK)))
        };
        self.blocks.iter().copied().filter(is_within)
    }
}

/// Checks that the new head of a job deposes no head whose volume is still attached (rule P8). Returns
/// whether the volume is attached.
pub fn check_job_head(volume: VolumeId, head_epoch: HeadEpoch, cx: &Context) -> bool {
    let attachments = cx.newest(|state| Some(state.volumes().get(&volume)?.attachments.clone()));
    let attachments = attachments.flatten().unwrap_or_default();
    let is_deposed = |head: &&HeadProcess| {
        let holder = (id_of(head.peer), head.generation);
        head.volume == volume
            && head.head_epoch < head_epoch
            && recoveries_before(volume, head.head_epoch) == recoveries_before(volume, head_epoch)
            && attachments.iter().any(|held| (held.peer, held.generation) == holder)
    };
    // The forwarders of a shared volume outlive their heads.
    if cx.plan.shared.is_none()
        && let Some(head) = cx.heads.values().find(is_deposed)
    {
        cx.fail(format!("a job has deposed the head of volume {volume} on peer {}", head.peer));
    }
    !attachments.is_empty()
}
