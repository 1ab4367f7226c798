//! One attempt of a restore, which restores a block at a time.
//!
//! It may clear the block and write what an older backup of the chain holds, before it writes the block's
//! value. A client that is let in too early, or a write that comes too late, thus shows in the histories. An
//! attempt stalls at random, and continues although it has been superseded.

use shoal_engine::head::{ClientOp, HeadEvent};
use shoal_meta::hex::Hex;
use shoal_meta::state::{Command, Fill, RestoreStep};
use shoal_types::{BLOCK_BYTES, VolumeId};

use super::{Target, happens};
use crate::Exemption;
use crate::checks::{OUTDATED, value_in_backup};
use crate::cluster::{SimCluster, send_before_grant, ungranted_head};
use crate::context::{Context, id_of};
use crate::history::value::{SECTORS, fill};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// The time after which an attempt gives up waiting for a command or a head.
const TIMEOUT_US: u64 = 3_000_000;

pub struct Attempt {
    id: u64,
    volume: VolumeId,
    backup: u32,
    /// Whether it has found itself in the cluster state.
    has_begun: bool,
    /// The block that it is restoring, and its next step.
    work: Option<(u64, Step)>,
    /// The last block that it has handed to the clients.
    handed_over: Option<u64>,
    /// Its unanswered request, and the head that has it.
    request: Option<(u64, u64)>,
    /// The bytes of its last request.
    written: (u64, u64),
    has_failed: bool,
    active_us: u64,
    stalled_until_us: u64,
    is_held_up: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Clear,
    WriteOlder,
    WriteNewest,
    Commit,
    /// As in the control plane, the block is not touched again while its commit is in doubt.
    AwaitCommit,
}

impl Attempt {
    pub fn new(id: u64, volume: VolumeId, backup: u32, cx: &Context) -> Self {
        Self {
            id,
            volume,
            backup,
            has_begun: false,
            work: None,
            handed_over: None,
            request: None,
            written: (0, 0),
            has_failed: false,
            active_us: cx.now_us,
            stalled_until_us: 0,
            is_held_up: false,
        }
    }

    /// Draws the peer that acts for a restore. After the faults, it is none that the cluster has removed.
    pub fn draw_peer(cx: &mut Context) -> u64 {
        let peer = cx.random_peer();
        let is_removed = cx.newest(|state| !state.peers().contains_key(&id_of(peer))) == Some(true);
        if cx.healing && is_removed { cx.leader().unwrap_or(peer) } else { peer }
    }

    pub fn transfer(&self) -> Hex<8> {
        Hex(self.id.to_be_bytes())
    }

    /// Returns whether it has failed, or has made no progress since the target has returned at `up_us`.
    pub fn has_ended(&self, up_us: u64, cx: &Context) -> bool {
        self.has_failed || cx.now_us > self.active_us.max(up_us) + TIMEOUT_US
    }

    /// Returns whether the last pass found it stalled, or waiting for a head's answer.
    pub fn is_held_up(&self) -> bool {
        self.is_held_up
    }

    /// Returns the block that it has restored, and is about to hand over.
    pub fn completed_block(&self) -> Option<u64> {
        let (block, step) = self.work?;
        (step == Step::Commit && self.request.is_none() || step == Step::AwaitCommit)
            .then_some(block)
    }

    /// Ends a stall during the work on this block.
    pub fn wake_if_at(&mut self, block: u64) {
        if self.work.is_some_and(|(own, step)| own == block && step != Step::Commit) {
            self.stalled_until_us = 0;
        }
    }

    /// Takes the next step. `record` is the newest one, unless the restore has ended.
    pub fn advance(
        &mut self,
        record: Option<&Fill>,
        target: &Target,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) {
        self.repeat_old_write(cluster, cx);
        self.is_held_up = !self.is_ready(cluster, cx);
        if self.is_held_up || self.has_failed || target.is_down(cx) {
            return;
        }
        let transfer = self.transfer();
        let own = record.filter(|one| one.writer.is_some_and(|writer| writer.transfer == transfer));
        let Some((block, step)) = self.work else {
            return own.into_iter().for_each(|own| self.choose_work(own, cluster, cx));
        };
        let offset = block * BLOCK;
        let len = cx.plan.stride.min(cx.volume_blocks(self.volume) - block) * BLOCK;
        let write = |value| ClientOp::Write { offset, data: fill(value, SECTORS) };
        let (op, next) = match step {
            Step::Clear => (ClientOp::Zero { offset, len }, Step::WriteOlder),
            Step::WriteOlder => (write(OUTDATED), Step::WriteNewest),
            Step::WriteNewest if target.is_damaged(block, cx) => {
                return self.report_damage((offset, len), own, cluster, cx);
            }
            Step::WriteNewest => (write(value_in_backup(self.backup, block)), Step::Commit),
            Step::Commit => return self.commit(vec![(offset, len)], Vec::new(), cluster, cx),
            Step::AwaitCommit => return self.await_commit(block, own),
        };
        if self.send(op, cluster, cx) {
            self.work = Some((block, next));
        }
    }

    /// Collects the answer to the last request, and returns whether the attempt may continue.
    fn is_ready(&mut self, cluster: &mut SimCluster, cx: &mut Context) -> bool {
        if let Some((op_id, head)) = self.request {
            match cluster.fills.outcome(op_id) {
                None if cx.heads.contains_key(&head) => return false,
                // The control plane would clear the rows with lost blocks, and restore them again. It never
                // hands over a part of a row, but this model does, and so has to give the range up.
                Some(false) if cx.verdict.has_used(Exemption::BlocksLost) => {
                    self.commit(Vec::new(), vec![self.written], cluster, cx);
                    self.work = None;
                }
                outcome => self.has_failed = outcome != Some(true),
            }
            self.request = None;
        }
        if cx.now_us >= self.stalled_until_us && happens(30, cx) {
            self.stalled_until_us = cx.now_us + cx.rng.below(4_000_000);
        }
        cx.is_calm() || cx.now_us >= self.stalled_until_us
    }

    /// Chooses a block that is wanted, or else any, unless the restore is on demand.
    fn choose_work(&mut self, own: &Fill, cluster: &mut SimCluster, cx: &mut Context) {
        self.active_us = cx.now_us;
        // A restore in place begins like this.
        if !std::mem::replace(&mut self.has_begun, true)
            && own.damaged.is_empty()
            && let Some(&(offset, len)) = own.missing.first()
            && cx.rng.percent(50)
        {
            self.send(ClientOp::Zero { offset, len }, cluster, cx);
            return;
        }
        let step = cx.plan.stride as usize * BLOCK_BYTES;
        let offsets = own.missing.iter().flat_map(|(at, len)| (*at..at + len).step_by(step));
        let is_due = |at: &u64| {
            let is_asked = |(from, len): &(u64, u64)| *from < at + step as u64 && *at < from + len;
            let is_next = own.wanted.is_empty() && !own.is_on_demand;
            !contains(&own.damaged, *at) && (is_next || own.wanted.iter().any(is_asked))
        };
        let due: Vec<u64> = offsets.filter(is_due).collect();
        let offset = if cx.rng.percent(70) { due.first() } else { cx.rng.pick(&due) };
        let steps = [Step::Clear, Step::WriteOlder, Step::WriteOlder, Step::WriteNewest];
        self.work = offset.map(|offset| (offset / BLOCK, steps[cx.rng.below(4) as usize]));
    }

    /// Sends a request to the newest head that knows the attempt, or sometimes to any. Returns whether
    /// there is one.
    fn send(&mut self, op: ClientOp, cluster: &mut SimCluster, cx: &mut Context) -> bool {
        let mut heads = self.heads(cx);
        let knows = |head: &u64| cluster.checks.fills.attempt_at(*head) == Some(self.id);
        let is_superseded = self.has_begun && !heads.iter().any(knows);
        if !happens(if is_superseded && self.work.is_some() { 500 } else { 20 }, cx) {
            heads.retain(knows);
            heads.drain(..heads.len().saturating_sub(1));
        }
        let Some(head) = cx.rng.pick(&heads).copied() else { return false };
        self.written = (op.range().start, op.range().end - op.range().start);
        let (op_id, event) = self.request_of(op, cluster, cx);
        self.request = Some((op_id, head));
        self.active_us = cx.now_us;
        cluster.head_event(head, event, cx);
        true
    }

    /// Writes older data into a block that it has handed over, as only a faulty attempt would. That goes to a
    /// head that knows of the handover, or that cannot be granted before it does (rule P2).
    fn repeat_old_write(&self, cluster: &mut SimCluster, cx: &mut Context) {
        let (Some(block), false) = (self.handed_over, cx.is_calm()) else { return };
        let op = || ClientOp::Write { offset: block * BLOCK, data: fill(OUTDATED, SECTORS) };
        if let Some(waiting) = ungranted_head(self.volume, cluster, cx) {
            let (_, event) = self.request_of(op(), cluster, cx);
            send_before_grant(waiting, event, cluster);
        } else if let Some(head) = self.heads(cx).pop()
            && !cluster.checks.fills.is_missing_at(head, block..block + 1)
            && cx.rng.percent(5)
        {
            let (_, event) = self.request_of(op(), cluster, cx);
            cluster.head_event(head, event, cx);
        }
    }

    fn request_of(&self, op: ClientOp, cluster: &mut SimCluster, cx: &Context) -> (u64, HeadEvent) {
        let op_id = cluster.fills.begin();
        cx.note(|| format!("attempt {} writes {:?} at {:?}", self.id, op.range(), self.work));
        (op_id, HeadEvent::Fill { op_id, attempt: self.id, op })
    }

    fn heads(&self, cx: &Context) -> Vec<u64> {
        cx.heads.iter().filter(|(_, head)| head.volume == self.volume).map(|(id, _)| *id).collect()
    }

    /// Damage fails the task of a restore. On demand, it only fails the requests for its range.
    fn report_damage(
        &mut self,
        range: (u64, u64),
        own: Option<&Fill>,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) {
        cx.counts.add_fault("damaged backup");
        if own.is_some_and(|own| own.is_on_demand) {
            return self.commit(Vec::new(), vec![range], cluster, cx);
        }
        self.has_failed = true;
        let cancel = Command::ChangeRestore { volume: self.volume, change: RestoreStep::Cancel {} };
        if own.is_some() {
            cluster.propose_anywhere(cancel, cx);
        }
    }

    fn commit(
        &mut self,
        present: Vec<(u64, u64)>,
        damaged: Vec<(u64, u64)>,
        cluster: &mut SimCluster,
        cx: &mut Context,
    ) {
        self.work = self.work.map(|(block, _)| (block, Step::AwaitCommit));
        let (transfer, skipped) = (self.transfer(), Vec::new());
        let change = RestoreStep::Fill { transfer, position: (0, 0), skipped, present, damaged };
        cluster.propose(
            Self::draw_peer(cx),
            Command::ChangeRestore { volume: self.volume, change },
            cx,
        );
    }

    fn await_commit(&mut self, block: u64, own: Option<&Fill>) {
        let Some(own) = own else { return };
        if !contains(&own.missing, block * BLOCK) {
            self.handed_over = Some(block);
            self.work = None;
        } else if contains(&own.damaged, block * BLOCK) {
            self.work = None;
        }
    }
}

fn contains(ranges: &[(u64, u64)], at: u64) -> bool {
    ranges.iter().any(|(offset, len)| (*offset..offset + len).contains(&at))
}
