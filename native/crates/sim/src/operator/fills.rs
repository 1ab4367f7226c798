//! Restores that fill their volumes while clients use them (`docs/internals/backups.md`, rules P1 to P6).
//!
//! This models the control plane's restore. Each block of the backup has a value of its own, with which
//! the block's history begins. An attempt clears a block, writes what an older backup of the chain holds,
//! and then that value, so a client that is let in too early sees what no history allows. Attempts stall
//! as if their target failed, and those that were superseded keep writing.

use std::collections::BTreeMap;

use shoal_engine::head::{ClientOp, HeadEvent};
use shoal_meta::hex::Hex;
use shoal_meta::state::{
    BackupPlace, BackupTarget, ClusterState, Command, Fill, FillWriter, RestoreSource, RestoreStep,
    VolumeCopy,
};
use shoal_types::{BLOCK_BYTES, VolumeId};

use crate::cluster::SimCluster;
use crate::context::{Context, id_of};
use crate::history::value::{SECTORS, fill};

/// Marks the IDs of the restores' requests.
const FILL_ID_BIT: u64 = 1 << 60;
/// The value of a block in the older backup. No client writes values this high.
const OUTDATED: u64 = 1 << 40;
/// The time after which an attempt gives up waiting for a command or a head.
const PATIENCE_US: u64 = 3_000_000;
const TARGET: &str = "target";

#[derive(Default)]
pub struct FillOperator {
    /// The last attempts of each restore, oldest first.
    attempts: BTreeMap<VolumeId, Vec<Attempt>>,
    /// The last ID of an attempt or of a request.
    last_id: u64,
}

struct Attempt {
    id: u64,
    /// The block that it is restoring, and the number of its writes that have been sent.
    work: Option<(u64, u8)>,
    /// Its unanswered request, and the head that has it.
    request: Option<(u64, u64)>,
    has_failed: bool,
    active_us: u64,
    stalled_until_us: u64,
}

/// Returns the command that adds the target from which the volumes are restored.
pub fn backup_target() -> Command {
    let target = BackupTarget {
        name: TARGET.into(),
        place: BackupPlace::Directory { path: "/backups".into() },
        is_encrypted: false,
        sealed: "box".into(),
        lock_ms: None,
        as_of_ms: None,
    };
    Command::SetBackupTarget { target }
}

/// Returns the command that creates a volume by a restore.
pub(super) fn start_restore(volume: VolumeCopy, cx: &mut Context) -> Command {
    let source = RestoreSource {
        target: TARGET.into(),
        volume: "lost".into(),
        chain: "chain".into(),
        sequence: 1,
        snapshot: "last".into(),
        skips_damage: false,
        digest: None,
    };
    let change = RestoreStep::Serve { is_on_demand: cx.rng.percent(30), skips_damage: false };
    let commands = vec![
        Command::StartRestore { volume, source, origin: None },
        Command::ChangeRestore { volume: VolumeId(0), change },
    ];
    cx.counts.add_fault("restore");
    Command::Batch { commands: commands.try_into().expect("no batch is nested"), guard: None }
}

impl FillOperator {
    /// Runs in each reconciliation pass, before the operator can attach a new volume.
    pub fn operate(&mut self, cluster: &mut SimCluster, cx: &mut Context) {
        if !cx.plan.has_fills {
            return;
        }
        for volume in cx.committed.volumes.keys().copied().collect::<Vec<_>>() {
            let of = |state: &ClusterState| state.volumes().get(&volume)?.fill.clone();
            let record = cx.newest(of).flatten();
            if let Some(record) = &record {
                self.steer(volume, record, cluster, cx);
            }
            for attempt in self.attempts.get_mut(&volume).into_iter().flatten() {
                self.last_id += 1;
                attempt.advance((volume, record.as_ref()), FILL_ID_BIT | self.last_id, cluster, cx);
            }
        }
    }

    /// Begins attempts, changes the restore's mode, and ends it.
    fn steer(
        &mut self,
        volume: VolumeId,
        record: &Fill,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) {
        let attempts = self.attempts.entry(volume).or_insert_with(|| {
            start_histories(volume, cluster, cx);
            Vec::new()
        });
        let is_disturbed = |cx: &mut Context| !cx.is_calm() && cx.rng.percent(1);
        let has_ended = attempts.last().is_none_or(|newest| {
            newest.has_failed
                || cx.now_us > newest.active_us.max(newest.stalled_until_us) + PATIENCE_US
        });
        let change = if record.missing.is_empty() {
            RestoreStep::Finish {}
        } else if has_ended || is_disturbed(cx) {
            self.last_id += 1;
            attempts.drain(..attempts.len().saturating_sub(2));
            attempts.push(Attempt::new(self.last_id, cx));
            let writer =
                FillWriter { peer: id_of(cx.random_peer()), transfer: transfer_of(self.last_id) };
            RestoreStep::Claim { writer, restarts: cx.rng.percent(20) }
        } else if record.is_used && is_disturbed(cx) {
            RestoreStep::Cancel {}
        } else if is_disturbed(cx) {
            RestoreStep::Serve { is_on_demand: false, skips_damage: false }
        } else {
            return;
        };
        cluster.propose_anywhere(Command::ChangeRestore { volume, change }, cx);
    }
}

impl Attempt {
    fn new(id: u64, cx: &Context) -> Self {
        let active_us = cx.now_us;
        Self { id, work: None, request: None, has_failed: false, active_us, stalled_until_us: 0 }
    }

    /// Takes the next step, which is at most one request with the ID `op_id`.
    fn advance(
        &mut self,
        (volume, record): (VolumeId, Option<&Fill>),
        op_id: u64,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) {
        if !self.is_ready(cluster, cx) {
            return;
        }
        let transfer = transfer_of(self.id);
        let own = record.filter(|one| one.writer.is_some_and(|writer| writer.transfer == transfer));
        let Some((block, sent)) = self.work else {
            self.work = own.and_then(|own| next_block(own, cx)).map(|block| (block, 0));
            self.active_us = if own.is_some() { cx.now_us } else { self.active_us };
            return;
        };
        let offset = block * BLOCK_BYTES as u64;
        let len = cx.plan.stride.min(cx.volume_blocks(volume) - block) * BLOCK_BYTES as u64;
        let op = match sent {
            0 => ClientOp::Zero { offset, len },
            1 => ClientOp::Write { offset, data: fill(OUTDATED, SECTORS) },
            2 => ClientOp::Write { offset, data: fill(value_in_backup(block), SECTORS) },
            // As in the control plane, the block is not touched again while this command is in doubt.
            _ => {
                if own.is_some_and(|own| !is_missing(own, offset)) {
                    self.work = None;
                } else if sent == 3 {
                    self.work = Some((block, 4));
                    let (present, skipped, damaged) = (vec![(offset, len)], Vec::new(), Vec::new());
                    let change =
                        RestoreStep::Fill { transfer, position: (0, 0), skipped, present, damaged };
                    cluster.propose_anywhere(Command::ChangeRestore { volume, change }, cx);
                }
                return;
            }
        };
        let heads = cx.heads.iter().filter(|(_, head)| head.volume == volume);
        let heads: Vec<u64> = heads.map(|(id, _)| *id).collect();
        let is_astray = !cx.is_calm() && cx.rng.percent(10);
        let chosen = if is_astray { cx.rng.pick(&heads) } else { heads.last() };
        let Some(head) = chosen.copied() else { return };
        cx.note(|| {
            format!("attempt {} sends write {sent} of block {block} to head {head}", self.id)
        });
        self.work = Some((block, sent + 1));
        self.request = Some((op_id, head));
        self.active_us = cx.now_us;
        cluster.fills.insert(op_id, None);
        cluster.head_event(head, HeadEvent::Fill { op_id, attempt: self.id, op }, cx);
    }

    /// Collects the answer to the last request, and returns whether the attempt goes on now.
    fn is_ready(&mut self, cluster: &SimCluster, cx: &mut Context) -> bool {
        if let Some((op_id, head)) = self.request {
            match cluster.fills[&op_id] {
                None if cx.heads.contains_key(&head) => return false,
                outcome => self.has_failed = outcome != Some(true),
            }
            self.request = None;
        }
        if !cx.is_calm() && cx.rng.percent(3) {
            self.stalled_until_us = self.stalled_until_us.max(cx.now_us + cx.rng.below(2_000_000));
        }
        !self.has_failed && cx.now_us >= self.stalled_until_us
    }
}

/// Returns a block to restore: one that is wanted, or else any, unless the restore is on demand.
fn next_block(record: &Fill, cx: &mut Context) -> Option<u64> {
    let step = cx.plan.stride as usize * BLOCK_BYTES;
    let offsets =
        record.missing.iter().flat_map(|(offset, len)| (*offset..offset + len).step_by(step));
    let is_due = |at: &u64| {
        contains(&record.wanted, *at) || (record.wanted.is_empty() && !record.is_on_demand)
    };
    let due: Vec<u64> = offsets.filter(is_due).collect();
    let offset = if cx.rng.percent(70) { due.first() } else { cx.rng.pick(&due) };
    offset.map(|offset| offset / BLOCK_BYTES as u64)
}

fn is_missing(record: &Fill, offset: u64) -> bool {
    contains(&record.missing, offset)
}

fn contains(ranges: &[(u64, u64)], at: u64) -> bool {
    ranges.iter().any(|(offset, len)| (*offset..offset + len).contains(&at))
}

fn start_histories(volume: VolumeId, cluster: &mut SimCluster, cx: &Context) {
    for block in (0..cx.volume_blocks(volume)).step_by(cx.plan.stride as usize) {
        cluster.checks.histories.start_block_with(volume, block, value_in_backup(block));
    }
}

fn value_in_backup(block: u64) -> u64 {
    OUTDATED + 1 + block
}

fn transfer_of(attempt: u64) -> Hex<8> {
    Hex(attempt.to_be_bytes())
}
