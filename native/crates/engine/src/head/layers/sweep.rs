//! Merges and flattens layers by ordinary replicated writes (`docs/internals/snapshots.md`, rules
//! S10–S12).
//!
//! A sweep visits the volume one *unit* at a time: an aligned range that fits in one message. A
//! *step* locks a unit, reads it, and writes what it found to the target layer. No step changes
//! what any reader sees, so a new head simply begins again.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::buffer::AlignedBuf;
use shoal_types::{BLOCK_BYTES, BlockState, Body, LayerId, mutant};

use super::{ChainReport, REPORT_INTERVAL_US, Scope, Stall, SweepTask};
use crate::common::Key;
use crate::cover::cover;
use crate::head::shards::{Siblings, row_runs};
use crate::head::sub_request::{Owner, Stage, SubRequest, Work};
use crate::head::{ClientError, Head, HeadCommand, HeadPhase};

/// The number of concurrent steps while no client request is in flight. Otherwise it is one.
const IDLE_STEPS_MAX: usize = 4;
/// The shortest interval between two progress reports, each of which costs a commit.
const PROGRESS_INTERVAL_US: u64 = 2_000_000;

/// The role of a sub-request in a sweep. `unit` is the first block of its step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::head) enum SweepPart {
    /// Lists the extents of one PG.
    List,
    /// Reads the unit, and holds its lock until the step ends.
    Lock { unit: u64 },
    /// Writes a run to the target layer.
    Copy { unit: u64 },
    /// Frees a run in the upper layer of a merge.
    Release { unit: u64 },
}

/// The progress of one [`SweepTask`].
#[derive(Clone, Debug)]
pub(super) struct Sweep {
    task: SweepTask,
    /// The number of extent lists that have not arrived.
    open_lists: u32,
    /// The first block that has not been visited.
    cursor: u64,
    steps: BTreeMap<u64, Step>,
    /// The units before the cursor that have to be repeated.
    failed: BTreeSet<u64>,
    /// The failed units that the current pass has yet to repeat.
    retries: Vec<u64>,
    retry_at_us: u64,
    stall: Option<Stall>,
    is_done: bool,
    reported: Option<ChainReport>,
    report_at_us: u64,
}

/// The work on one unit.
#[derive(Clone, Debug)]
struct Step {
    lock: Key,
    /// What to write to the target layer; `Absent` for the blocks that need no write.
    blocks: Vec<BlockState>,
    open_writes: u32,
    stall: Option<Stall>,
}

impl Sweep {
    /// Returns the lower layer of a merge if a write to `layer` in this unit must go there, because
    /// the unit has been emptied (rule S11).
    pub(super) fn redirect(&self, layer: LayerId, unit: impl FnOnce() -> u64) -> Option<LayerId> {
        let SweepTask::Merge { upper, lower } = self.task else { return None };
        let unit = unit();
        let is_open = self.steps.contains_key(&unit) || self.failed.contains(&unit);
        (layer == upper && unit < self.cursor && !is_open).then_some(lower)
    }

    /// Returns the upper and the lower layer of a merge that is complete.
    pub(super) fn merged(&self) -> Option<(LayerId, LayerId)> {
        let SweepTask::Merge { upper, lower } = self.task else { return None };
        self.is_done.then_some((upper, lower))
    }

    /// Returns the layers whose extents the sweep visits.
    fn listed_scope(&self) -> Scope {
        match self.task {
            SweepTask::Merge { upper, .. } => Scope::Layer(upper),
            SweepTask::Flatten { .. } => Scope::All,
        }
    }

    fn step(&mut self, unit: u64) -> &mut Step {
        self.steps.get_mut(&unit).expect("a step outlives its sub-requests")
    }

    fn fail(&mut self, unit: u64, stall: Stall, retry_at_us: u64) {
        self.failed.insert(unit);
        (self.stall, self.retry_at_us) = (Some(stall), retry_at_us);
    }
}

impl Head {
    fn sweep(&mut self) -> &mut Sweep {
        self.layers.sweep.as_mut().expect("a sweep outlives its sub-requests")
    }

    /// Ends the sweep once the cluster has committed its result or dropped its layers. It is never
    /// abandoned for another task, because its report may be in transit.
    pub(super) fn end_obsolete_sweep(&mut self) {
        let is_obsolete = self.layers.sweep.as_ref().is_some_and(|sweep| match sweep.task {
            SweepTask::Merge { upper, .. } => !self.layers.is_live(upper),
            SweepTask::Flatten { .. } => self.layers.chain.ancestors.is_empty(),
        });
        if !is_obsolete {
            return;
        }
        self.layers.sweep = None;
        let parts =
            self.sub_requests.iter().filter(|(_, sub)| matches!(sub.owner, Owner::Sweep(_)));
        for key in parts.map(|(key, _)| key).collect::<Vec<_>>() {
            cover!("sweep cancelled");
            let sub = self.sub_requests.get_mut(key).expect("listed above");
            if sub.has_version() {
                sub.write.withdraw_seqs = true;
                self.finish_seqs(key);
            }
            self.leave_active(key);
            let sub = self.sub_requests.remove(key).expect("listed above");
            if matches!(sub.owner, Owner::Sweep(SweepPart::Lock { .. })) {
                self.unlock_unit(key, &sub);
            }
        }
    }

    pub(super) fn advance_sweep(&mut self) {
        if self.phase != HeadPhase::Active {
            return;
        }
        if self.layers.sweep.is_none() {
            let Some(task) = self.layers.chain.sweep else { return };
            self.begin_sweep(task);
        }
        if self.sweep().open_lists > 0 {
            return;
        }
        let window = if self.ops.len() == 0 { IDLE_STEPS_MAX } else { 1 };
        while self.sweep().steps.len() < window {
            let Some(unit) = self.next_unit() else { break };
            self.begin_step(unit);
        }
        let (end, sweep) = (self.volume_blocks(), self.sweep());
        if sweep.cursor >= end && sweep.steps.is_empty() && sweep.failed.is_empty() {
            sweep.is_done = true;
            self.layers.skip_merged_layer();
        }
        self.report_sweep();
    }

    fn begin_sweep(&mut self, task: SweepTask) {
        let mut sweep = Sweep {
            task,
            open_lists: 0,
            cursor: 0,
            steps: BTreeMap::new(),
            failed: BTreeSet::new(),
            retries: Vec::new(),
            retry_at_us: 0,
            stall: None,
            is_done: false,
            reported: None,
            report_at_us: self.now_us + PROGRESS_INTERVAL_US,
        };
        let owner = |_| Owner::Sweep(SweepPart::List);
        sweep.open_lists = self.start_lists(sweep.listed_scope(), 0..self.config.size_bytes, owner);
        self.layers.sweep = Some(sweep);
        self.open_everywhere(self.sweep_target());
    }

    /// Returns the next unit that may hold blocks, and after the last one those that failed.
    fn next_unit(&mut self) -> Option<u64> {
        let (now_us, end) = (self.now_us, self.volume_blocks());
        let sweep = self.layers.sweep.as_ref().filter(|sweep| !sweep.is_done)?;
        let at = sweep.cursor * BLOCK_BYTES as u64;
        let size_bytes = self.config.size_bytes.max(at);
        let unit = self.hole_end(sweep.listed_scope(), at, size_bytes) / BLOCK_BYTES as u64;
        if unit < end {
            self.sweep().cursor = self.unit_end(unit);
            // The cursor is within a unit if it stopped at the end of a volume that has grown since.
            return Some(self.unit_start(unit));
        }
        let sweep = self.sweep();
        sweep.cursor = unit;
        if sweep.retries.is_empty() && sweep.steps.is_empty() && now_us >= sweep.retry_at_us {
            sweep.retries = sweep.failed.iter().rev().copied().collect();
        }
        sweep.retries.pop()
    }

    fn sweep_retry_at_us(&self) -> u64 {
        self.now_us + 2 * self.config.timing.report_after_us
    }

    fn begin_step(&mut self, unit: u64) {
        let pg = self.pgs.of_block(0, unit);
        // A step that waited for its PG would also block the reads of its unit.
        if !self.accepts_writes(pg) {
            let retry_at_us = self.sweep_retry_at_us();
            return self.sweep().fail(unit, Stall::Degraded, retry_at_us);
        }
        let (layer, is_flatten) = match self.sweep().task {
            SweepTask::Merge { upper, .. } => (upper, false),
            SweepTask::Flatten { root } => (root, true),
        };
        // The lock covers the whole unit, even beyond the end of a volume that may still grow.
        let blocks = (self.unit_end(unit) - unit) as u32;
        let (owner, work) = (Owner::Sweep(SweepPart::Lock { unit }), Work::Sweep { is_flatten });
        let mut sub = SubRequest::new(owner, pg, layer, unit, blocks, work);
        sub.scope = Scope::Layer(layer);
        let lock = self.sub_requests.insert(sub);
        let sweep = self.sweep();
        sweep.failed.remove(&unit);
        sweep.steps.insert(unit, Step { lock, blocks: Vec::new(), open_writes: 0, stall: None });
        mutant!(SweepWithoutLock => return self.ready.push_back(lock));
        if self.locks.acquire(lock, unit, blocks, true) {
            self.ready.push_back(lock);
        }
    }

    /// Writes the blocks that a step has read, one request per run.
    pub(in crate::head) fn on_unit_fetched(&mut self, key: Key) {
        let sub = self.sub_requests.get_mut(key).expect("sub-request exists");
        let is_flatten = matches!(sub.work, Work::Sweep { is_flatten: true });
        if is_flatten && self.pgs[sub.pg].level == 0 {
            // What the root layer holds stays, and hides the ancestors' blocks.
            let held = sub.fetch.found.iter_mut().filter(|state| **state != BlockState::Absent);
            held.for_each(|state| *state = BlockState::Zero);
        }
        if self.descend(key) {
            return;
        }
        let sub = self.sub_requests.get_mut(key).expect("checked above");
        let (unit, mut blocks) = (sub.block, std::mem::take(&mut sub.fetch.found));
        if is_flatten {
            let zeros = blocks.iter_mut().filter(|state| **state == BlockState::Zero);
            zeros.for_each(|state| *state = BlockState::Absent);
        }
        self.move_to_level(key, 0);
        let runs = match self.config.layout {
            Some(layout) => row_runs(layout, unit, &mut blocks),
            None => block_runs(unit, &blocks),
        };
        self.sweep().step(unit).blocks = blocks;
        runs.into_iter().for_each(|(block, blocks)| self.copy_run(unit, block, blocks));
        self.end_step_if_done(unit);
    }

    fn sweep_target(&self) -> LayerId {
        match self.layers.sweep.as_ref().map(|sweep| sweep.task) {
            Some(SweepTask::Merge { lower, .. }) => lower,
            _ => self.layers.chain.live[0],
        }
    }

    fn copy_run(&mut self, unit: u64, block: u64, blocks: u32) {
        let (layer, is_erasure_coded) = (self.sweep_target(), self.config.layout.is_some());
        let states = &self.sweep().step(unit).blocks[(block - unit) as usize..][..blocks as usize];
        let work = match states[0] {
            _ if is_erasure_coded => Work::Rows(states.to_vec(), Siblings::default()),
            BlockState::Zero => Work::Write(Body::Zero { blocks }),
            _ => Work::Raw(concatenate(states)),
        };
        mutant!(PassBeforeCopy => self.release_run(unit, block, blocks));
        self.write_for_step(SweepPart::Copy { unit }, layer, (block, blocks), work);
    }

    /// Frees a run in the upper layer. The lower one must already have it on every member.
    fn release_run(&mut self, unit: u64, block: u64, blocks: u32) {
        if let SweepTask::Merge { upper, .. } = self.sweep().task {
            let work = Work::Write(Body::Pass { blocks });
            self.write_for_step(SweepPart::Release { unit }, upper, (block, blocks), work);
        }
    }

    /// Starts a write under the lock of its step.
    fn write_for_step(&mut self, part: SweepPart, layer: LayerId, run: (u64, u32), work: Work) {
        let (SweepPart::Copy { unit } | SweepPart::Release { unit }) = part else {
            unreachable!("only these parts write")
        };
        self.sweep().step(unit).open_writes += 1;
        self.record_extent(run.0, true);
        let pg = self.pgs.of_block(0, unit);
        let sub = SubRequest::new(Owner::Sweep(part), pg, layer, run.0, run.1, work);
        self.ready.push_back(self.sub_requests.insert(sub));
    }

    /// Handles the end of a sweep's sub-request, which has been removed.
    pub(in crate::head) fn on_sweep_part_done(
        &mut self,
        key: Key,
        sub: &SubRequest,
        part: SweepPart,
        error: Option<ClientError>,
    ) {
        let unit = match part {
            SweepPart::List => return self.sweep().open_lists -= 1,
            SweepPart::Lock { unit } => return self.end_step(key, sub, unit, error),
            SweepPart::Copy { unit } | SweepPart::Release { unit } => unit,
        };
        self.sweep().step(unit).open_writes -= 1;
        match (part, error) {
            (SweepPart::Copy { .. }, None) => self.release_run(unit, sub.block, sub.blocks),
            // An overwrite needs no space, and then frees its block in the upper layer.
            (SweepPart::Copy { .. }, Some(_)) if self.smallest_runs(sub).len() > 1 => {
                cover!("sweep copies block by block");
                let runs = self.smallest_runs(sub);
                runs.into_iter().for_each(|(block, blocks)| self.copy_run(unit, block, blocks));
            }
            (_, Some(_)) => self.sweep().step(unit).stall = Some(Stall::NoSpace),
            (_, None) => {}
        }
        self.end_step_if_done(unit);
    }

    /// Divides the blocks of a write into single blocks, or single rows.
    fn smallest_runs(&self, sub: &SubRequest) -> Vec<(u64, u32)> {
        let blocks = sub.block..sub.block + u64::from(sub.blocks);
        let Some(layout) = self.config.layout else {
            return blocks.map(|block| (block, 1)).collect();
        };
        let rows = layout.rows_of(blocks).map(|row| layout.blocks_of(row..row + 1));
        rows.map(|row| (row.start, (row.end - row.start) as u32)).collect()
    }

    fn end_step_if_done(&mut self, unit: u64) {
        let Step { lock, open_writes, .. } = *self.sweep().step(unit);
        if open_writes == 0 {
            debug_assert!(self.sub_requests.get(lock).is_some_and(|s| s.stage == Stage::Locked));
            self.finish_sub_request(lock, Ok(Vec::new()));
        }
    }

    fn end_step(&mut self, key: Key, lock: &SubRequest, unit: u64, error: Option<ClientError>) {
        let retry_at_us = self.sweep_retry_at_us();
        let sweep = self.sweep();
        let step = sweep.steps.remove(&unit).expect("a step ends once");
        let stall = match error {
            Some(ClientError::BadBlock { .. }) => Some(Stall::Unreadable),
            Some(_) => Some(Stall::NoSpace),
            None => step.stall,
        };
        if let Some(stall) = stall {
            cover!("sweep step postponed");
            sweep.fail(unit, stall, retry_at_us);
        }
        self.unlock_unit(key, lock);
    }

    fn unlock_unit(&mut self, key: Key, lock: &SubRequest) {
        mutant!(SweepWithoutLock => return);
        self.unlock(key, lock);
    }

    fn report_sweep(&mut self) {
        let now_us = self.now_us;
        let sweep = self.layers.sweep.as_ref().expect("a sweep is running");
        let done = ChainReport::Swept(sweep.task);
        if now_us < sweep.report_at_us && (!sweep.is_done || sweep.reported == Some(done)) {
            return;
        }
        let report = if sweep.is_done { done } else { self.progress(sweep) };
        let sweep = self.sweep();
        let interval_us = if sweep.is_done { REPORT_INTERVAL_US } else { PROGRESS_INTERVAL_US };
        sweep.report_at_us = now_us + interval_us;
        if sweep.reported.replace(report) != Some(report) || sweep.is_done {
            self.out.push(HeadCommand::Report { head_epoch: self.head_epoch, report });
        }
    }

    fn progress(&self, sweep: &Sweep) -> ChainReport {
        let extent_blocks = u64::from(self.config.blocks_per_extent);
        let count = |below| self.extents.count_below(sweep.listed_scope(), below);
        let failed: BTreeSet<u64> = sweep.failed.iter().map(|unit| unit / extent_blocks).collect();
        let done = count(sweep.cursor / extent_blocks).saturating_sub(failed.len() as u64);
        let percent = (done * 100 / count(u64::MAX).max(1)).min(99) as u8;
        ChainReport::Progress { percent, stall: sweep.stall.filter(|_| !failed.is_empty()) }
    }
}

/// Returns the runs of data and of zeros in a unit, each as its first block and its length.
fn block_runs(unit: u64, blocks: &[BlockState]) -> Vec<(u64, u32)> {
    let (mut runs, mut block) = (Vec::new(), unit);
    for run in blocks.chunk_by(|a, b| std::mem::discriminant(a) == std::mem::discriminant(b)) {
        runs.extend((run[0] != BlockState::Absent).then_some((block, run.len() as u32)));
        block += run.len() as u64;
    }
    runs
}

/// Copies data blocks into one buffer.
fn concatenate(states: &[BlockState]) -> bytes::Bytes {
    let mut buffer = AlignedBuf::zeroed(states.len() * BLOCK_BYTES);
    for (to, state) in buffer.chunks_exact_mut(BLOCK_BYTES).zip(states) {
        let BlockState::Data { data, .. } = state else { unreachable!("a run has one kind") };
        to.copy_from_slice(data);
    }
    buffer.freeze()
}
