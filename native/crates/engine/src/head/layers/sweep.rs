//! Merges and flattens layers by ordinary replicated writes (`docs/internals/snapshots.md`, rules
//! S10–S12 and S17–S19), and reverses a change of policy in the same way.
//!
//! A sweep visits the volume one *unit* at a time: an aligned range that fits in one message. A
//! *step* locks a unit, reads it, and writes what it found to the target layer. No step changes
//! what any reader sees, so a new head simply begins again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use shoal_types::{BLOCK_BYTES, BlockState, Body, LayerId, WriteOrigin, mutant};

use super::REPORT_INTERVAL_US;
use super::reversal::Levels;
use super::suspects::Suspects;
use crate::common::Key;
use crate::cover::cover;
use crate::head::api::ClientError;
use crate::head::chain::{ChainReport, Stall, SweepTask};
use crate::head::context::{Context, Env, Layers, PgTable, Scope};
use crate::head::lost;
use crate::head::read;
use crate::head::sub_request::{Next, Owner, Stage, SubRequest, SubRequests, SweepPart, Work};
use crate::head::write::Writer;

const BLOCK: u64 = BLOCK_BYTES as u64;
/// The number of block ranges that a sweep copies concurrently while no client request is in
/// flight. Otherwise it copies one at a time.
const IDLE_STEPS_MAX: usize = 4;
/// The shortest interval between two progress reports, each of which costs a commit.
const PROGRESS_INTERVAL_US: u64 = 2_000_000;

/// The part of a head that merges layers and flattens clones in the background, as the chain's
/// [`SweepTask`] demands.
#[derive(Clone, Debug, Default)]
pub(in crate::head) struct Sweeper {
    sweep: Option<Sweep>,
    /// A flatten that waits for merges, and then continues where it stopped.
    suspended: Option<Sweep>,
    /// Whether no step may start, because the head is about to be divided or joined.
    is_paused: bool,
}

/// The progress of one background copy between layers, such as a merge or a flatten (see
/// [`SweepTask`]).
#[derive(Clone, Debug)]
struct Sweep {
    task: SweepTask,
    /// The number of extent lists that have not arrived.
    open_lists: u32,
    /// The first block that has not been visited.
    cursor: u64,
    steps: BTreeMap<u64, Step>,
    /// The units (aligned block ranges) below `cursor` whose step failed and must be retried, each
    /// identified by its first block.
    failed: BTreeSet<u64>,
    /// The units (aligned block ranges) whose copy failed and that the current pass has yet to
    /// repeat, each identified by its first block.
    retries: Vec<u64>,
    retry_at_us: u64,
    stall: Option<Stall>,
    /// The first block of the range for which a flatten found no space. No other range is tried
    /// until this one fits.
    refused_unit: Option<u64>,
    suspects: Suspects,
    is_done: bool,
    reported: Option<ChainReport>,
    report_at_us: u64,
}

/// One step of a sweep, which reads one unit (an aligned block range) and writes it to the target
/// layer.
#[derive(Clone, Debug)]
struct Step {
    lock: Key,
    /// What to write to the target layer; `Absent` for the blocks that need no write.
    blocks: Vec<BlockState>,
    /// The blocks that have been read from each level so far, if the sweep reverses a change of
    /// policy.
    levels: Levels,
    open_writes: u32,
    stall: Option<Stall>,
}

impl Sweeper {
    pub(in crate::head) fn is_running(&self) -> bool {
        self.sweep.is_some()
    }

    /// Returns whether the sweep is complete, and only waits for the cluster to commit that.
    pub(in crate::head) fn is_done(&self) -> bool {
        self.sweep.as_ref().is_some_and(|sweep| sweep.is_done)
    }

    pub(in crate::head) fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    /// Makes the copy in a new lane forget the units of the other lanes.
    pub(in crate::head) fn keep_own_units(&mut self, pgs: &PgTable) {
        let is_own = |unit: &u64| !pgs.is_foreign(pgs.of_block(0, *unit));
        for sweep in self.sweep.iter_mut().chain(&mut self.suspended) {
            sweep.failed.retain(is_own);
            sweep.retries.retain(is_own);
            sweep.suspects.retain(is_own);
            sweep.refused_unit = sweep.refused_unit.filter(is_own);
            sweep.reported = None;
        }
    }

    /// Combines the sweepers of two idle lanes. A sweep that only one of them has begins again.
    pub(in crate::head) fn join(self, other: Self) -> Self {
        let join = |one: Option<Sweep>, other: Option<Sweep>| {
            one.zip(other)
                .filter(|(one, other)| one.task == other.task)
                .map(|(one, other)| one.join(other))
        };
        let sweep = join(self.sweep, other.sweep);
        Self { sweep, suspended: join(self.suspended, other.suspended), is_paused: false }
    }

    /// Returns the layer for a client's write to `block` that starts now (rule S4). That is the lower
    /// layer of a merge if the merge has emptied this unit of the written one (rule S11).
    pub(in crate::head) fn layer_for_write(&self, block: u64, cx: &Context) -> LayerId {
        let written = cx.layers.written();
        mutant!(MergeWithoutRedirect => return written);
        match &self.sweep {
            Some(sweep @ Sweep { task: SweepTask::Merge { upper, lower }, .. })
                if *upper == written && sweep.has_finished(cx.pgs.unit_start(block)) =>
            {
                *lower
            }
            _ => written,
        }
    }

    /// Stops using a layer that has been merged completely. The cluster may drop it at any moment,
    /// and this head may not learn of that.
    pub(in crate::head) fn skip_merged_layer(&self, layers: &mut Layers) {
        if let Some(sweep) = &self.sweep {
            sweep.skip_merged_layer(layers);
        }
    }

    /// Ends the sweep once the cluster has committed its result or dropped its layers.
    pub(in crate::head) fn end_if_obsolete(
        &mut self,
        subs: &mut SubRequests,
        writer: &mut Writer,
        cx: &mut Context,
    ) {
        let is_obsolete = |sweep: &mut Sweep| match sweep.task {
            SweepTask::Merge { upper, .. } => !cx.layers.is_live(upper),
            _ => cx.layers.chain().ancestors.is_empty(),
        };
        if self.sweep.take_if(is_obsolete).is_none() {
            return;
        }
        let parts = subs.iter().filter(|sub| matches!(sub.owner, Owner::Sweep(_)));
        for key in parts.map(|sub| sub.key).collect::<Vec<_>>() {
            cover!("sweep cancelled");
            let sub = &mut subs[key];
            if sub.has_version() {
                sub.write_mut().withdraw_seqs = true;
                writer.watermarks.finish(sub, cx);
            }
            let sub = subs.remove(key, cx);
            if matches!(sub.owner, Owner::Sweep(SweepPart::Lock { .. })) {
                unlock_unit(&sub, subs, cx);
            }
        }
    }

    /// Handles a split of PGs during a sweep. If a list of allocated extents is still being
    /// fetched, it now covers only half of its PG, so the extents are listed again.
    pub(in crate::head) fn on_split(&mut self, subs: &mut SubRequests, cx: &mut Context) {
        if let Some(sweep) = self.sweep.as_mut().filter(|sweep| sweep.open_lists > 0) {
            sweep.start_lists(subs, cx);
        }
    }

    /// Starts the background task that the chain orders, or the next steps of the running one.
    /// `is_idle` is set if no client request is in flight.
    pub(in crate::head) fn advance(
        &mut self,
        is_idle: bool,
        subs: &mut SubRequests,
        cx: &mut Context,
    ) {
        let order = cx.layers.chain().sweep;
        mutant!(PausedSweepContinues => let order = order.or(self.sweep.as_ref().map(|sweep| sweep.task)));
        self.follow(order, subs, cx);
        if let Some(sweep) = &mut self.sweep
            && sweep.open_lists == 0
            && (sweep.is_ordered(order) || sweep.is_done)
        {
            let window = if is_idle { IDLE_STEPS_MAX } else { 1 };
            sweep.advance(if self.is_paused { 0 } else { window }, subs, cx);
        }
    }

    /// Brings the running sweep in line with `order`. A sweep that is no longer ordered stops once
    /// its steps have ended, and the ordered one then starts (rule S17).
    fn follow(&mut self, order: Option<SweepTask>, subs: &mut SubRequests, cx: &mut Context) {
        if let Some(stopped) =
            self.sweep.take_if(|sweep| !sweep.is_ordered(order) && sweep.can_stop())
            && stopped.is_flatten()
        {
            self.suspended = Some(Sweep { reported: None, ..stopped });
        }
        let Some(task) = order else {
            // A pause can last for so long that the replicas change beneath the finished units.
            self.suspended = None;
            return;
        };
        if self.sweep.is_none() {
            let resumed = self.suspended.take_if(|flatten| flatten.task == task);
            self.sweep = Some(resumed.unwrap_or_else(|| Sweep::begin(task, subs, cx)));
        }
    }

    /// Continues a step of the sweep after its blocks have been read, by writing them to the target
    /// layer with one request per run. `lock` is the sub-request that holds the step's range lock.
    pub(in crate::head) fn on_unit_fetched(
        &mut self,
        lock: Key,
        subs: &mut SubRequests,
        cx: &mut Context,
    ) -> Next {
        let sweep = self.sweep.as_mut().expect("a sweep outlives its sub-requests");
        if matches!(sweep.task, SweepTask::Unflatten { .. } | SweepTask::WriteBack { .. }) {
            return sweep.on_level_fetched(lock, subs, cx);
        }
        let is_flatten = sweep.is_flatten();
        let sub = &mut subs[lock];
        if is_flatten && cx.pgs[sub.pg].level == 0 {
            // What the root layer holds stays, and hides the ancestors' blocks.
            let held = sub.fetched().found.iter_mut().filter(|state| **state != BlockState::Absent);
            held.for_each(|state| *state = BlockState::Zero);
        }
        if let Some(next) = read::descend(sub, cx) {
            return next;
        }
        let mut blocks = std::mem::take(&mut sub.fetched().found);
        if is_flatten {
            let zeros = blocks.iter_mut().filter(|state| **state == BlockState::Zero);
            zeros.for_each(|state| *state = BlockState::Absent);
        }
        sweep.write_unit(lock, blocks, subs, cx)
    }

    /// Handles the end of a sweep's sub-request, which has been removed. After the last write of a
    /// step, it returns the step's lock for the caller to finish.
    pub(in crate::head) fn on_part_done(
        &mut self,
        sub: &SubRequest,
        part: SweepPart,
        error: Option<ClientError>,
        subs: &mut SubRequests,
        cx: &mut Context,
    ) -> Option<Key> {
        let sweep = self.sweep.as_mut().expect("a sweep outlives its sub-requests");
        match part {
            SweepPart::List => sweep.open_lists -= 1,
            SweepPart::Lock { unit } => {
                sweep.end_step(unit, error, &cx.env);
                unlock_unit(sub, subs, cx);
            }
            SweepPart::Copy { unit } => {
                sweep.on_copied(unit, sub, error, subs, cx);
                return sweep.on_write_done(unit, subs);
            }
            SweepPart::Release { unit } => {
                if error.is_some() {
                    sweep.step(unit).stall = Some(Stall::NoSpace);
                }
                return sweep.on_write_done(unit, subs);
            }
        }
        None
    }
}

impl Sweep {
    /// Creates a sweep, and requests the lists of the extents that it has to visit.
    fn begin(task: SweepTask, subs: &mut SubRequests, cx: &mut Context) -> Self {
        let mut sweep = Self {
            task,
            open_lists: 0,
            cursor: 0,
            steps: BTreeMap::new(),
            failed: BTreeSet::new(),
            retries: Vec::new(),
            retry_at_us: 0,
            stall: None,
            refused_unit: None,
            suspects: Suspects::default(),
            is_done: false,
            reported: None,
            report_at_us: cx.env.now_us + PROGRESS_INTERVAL_US,
        };
        sweep.start_lists(subs, cx);
        cx.open_everywhere(sweep.target(cx));
        sweep
    }

    /// Continues from the position of the slower lane, and visits some units of the other one again.
    fn join(mut self, other: Self) -> Self {
        let cursor = self.cursor.min(other.cursor);
        mutant!(SweepJoinedAtFastestLane => let cursor = self.cursor.max(other.cursor));
        self.failed.extend(other.failed);
        self.suspects.extend(other.suspects);
        Self {
            cursor,
            retries: Vec::new(),
            retry_at_us: self.retry_at_us.max(other.retry_at_us),
            stall: self.stall.or(other.stall),
            refused_unit: self.refused_unit.or(other.refused_unit),
            reported: None,
            ..self
        }
    }

    fn start_lists(&mut self, subs: &mut SubRequests, cx: &mut Context) {
        let owner = |_| Owner::Sweep(SweepPart::List);
        self.open_lists +=
            read::start_lists(self.listed_scope(), 0..cx.size_bytes, owner, subs, cx);
    }

    fn is_flatten(&self) -> bool {
        matches!(self.task, SweepTask::Flatten { .. })
    }

    fn is_merge(&self) -> bool {
        matches!(self.task, SweepTask::Merge { .. })
    }

    /// Returns whether the chain still orders this sweep. A merge yields to another merge only if it
    /// waits for an unreadable block, which the other one may overwrite (rule S19).
    fn is_ordered(&self, order: Option<SweepTask>) -> bool {
        let is_stuck = self.stall == Some(Stall::Unreadable) && !self.failed.is_empty();
        mutant!(StuckMergeKeepsTurn => let is_stuck = false);
        match order {
            Some(SweepTask::Merge { .. }) if !is_stuck => self.is_merge(),
            _ => order == Some(self.task),
        }
    }

    /// Returns whether the sweep can be dropped. A complete merge cannot: its report may be in
    /// transit, so its upper layer must receive no more writes.
    fn can_stop(&self) -> bool {
        self.open_lists == 0 && self.steps.is_empty() && !(self.is_merge() && self.is_done)
    }

    fn origin(&self) -> WriteOrigin {
        mutant!(SweepWritesAsClient => return WriteOrigin::Client);
        match self.task {
            SweepTask::Merge { .. } => WriteOrigin::Merge,
            SweepTask::Flatten { .. } => WriteOrigin::Flatten,
            // It writes only what clients have written, and frees the new layer when it ends.
            SweepTask::Unflatten { .. } | SweepTask::WriteBack { .. } => WriteOrigin::Client,
        }
    }

    /// Returns the layers whose extents the sweep visits.
    fn listed_scope(&self) -> Scope {
        match self.task {
            SweepTask::Merge { upper, .. } => Scope::Layer(upper),
            SweepTask::Unflatten { root } => Scope::Layer(root),
            SweepTask::Flatten { .. } | SweepTask::WriteBack { .. } => Scope::All,
        }
    }

    /// Returns the layer to which the sweep copies.
    fn target(&self, cx: &Context) -> LayerId {
        match self.task {
            SweepTask::Merge { lower, .. } => lower,
            _ => cx.layers.chain().live[0],
        }
    }

    /// Returns whether the sweep has passed a unit and left nothing to do in it.
    fn has_finished(&self, unit: u64) -> bool {
        unit < self.cursor && !self.steps.contains_key(&unit) && !self.failed.contains(&unit)
    }

    fn skip_merged_layer(&self, layers: &mut Layers) {
        if let SweepTask::Merge { upper, lower } = self.task
            && self.is_done
        {
            layers.skip_merged(upper, lower);
        }
    }

    fn step(&mut self, unit: u64) -> &mut Step {
        self.steps.get_mut(&unit).expect("a step outlives its sub-requests")
    }

    /// Starts copying further block ranges until `window` of them are in flight, and reports the
    /// sweep's progress.
    fn advance(&mut self, window: usize, subs: &mut SubRequests, cx: &mut Context) {
        while !self.is_done && self.steps.len() < window {
            let Some(unit) = self.next_unit(cx) else { break };
            self.begin_step(unit, subs, cx);
        }
        let has_passed =
            self.cursor >= cx.end_block() && self.steps.is_empty() && self.failed.is_empty();
        // A lane reports that to its coordinator, but only the whole head ends the sweep (rule L6).
        if has_passed && cx.pgs.share().is_none() {
            self.is_done = true;
            self.skip_merged_layer(&mut cx.layers);
        }
        self.report(has_passed || self.is_done, cx);
    }

    /// Returns the first block of the next range that the sweep must copy. After the last range
    /// that may hold data, it returns those whose copy failed.
    fn next_unit(&mut self, cx: &Context) -> Option<u64> {
        if let Some(unit) = self.refused_unit {
            return (self.steps.is_empty() && cx.env.now_us >= self.retry_at_us).then_some(unit);
        }
        let at = self.cursor * BLOCK;
        let end = cx.end_block() * BLOCK;
        let block = lost::next_to_visit(self.listed_scope(), at, end.max(at), cx) / BLOCK;
        if block < cx.end_block() {
            self.cursor = cx.pgs.unit_end(block);
            // The cursor is within a unit if it stopped at the end of a volume that has grown since.
            return Some(cx.pgs.unit_start(block));
        }
        self.cursor = block;
        if self.retries.is_empty() && self.steps.is_empty() && cx.env.now_us >= self.retry_at_us {
            self.retries = self.failed.iter().rev().copied().collect();
        }
        self.retries.pop()
    }

    fn begin_step(&mut self, unit: u64, subs: &mut SubRequests, cx: &mut Context) {
        let pg = cx.pgs.of_block(0, unit);
        // A step that waited for its PG would also block the reads of its unit.
        if !cx.pgs.accepts_writes(pg) {
            return self.postpone(unit, Stall::Degraded, &cx.env);
        }
        let (layer, is_flatten) = match self.task {
            SweepTask::Merge { upper, .. } => (upper, false),
            SweepTask::Flatten { root } | SweepTask::Unflatten { root } => (root, true),
            SweepTask::WriteBack { top } => (top, true),
        };
        // The lock covers the whole unit, even beyond the end of a volume that may still grow.
        let blocks = unit..cx.pgs.unit_end(unit);
        let owner = Owner::Sweep(SweepPart::Lock { unit });
        let mut sub = SubRequest::new(owner, pg, layer, blocks, Work::Sweep { is_flatten });
        sub.scope = Scope::Layer(layer);
        let lock = subs.insert(sub);
        self.failed.remove(&unit);
        let (blocks, levels) = Default::default();
        self.steps.insert(unit, Step { lock, blocks, levels, open_writes: 0, stall: None });
        mutant!(SweepWithoutLock => return cx.ready.push_back(lock));
        subs.lock(lock, cx);
    }

    /// Continues a step of a sweep that reverses a change of policy, after one level has been read.
    /// It reads the next level, or writes the step's result after the last one.
    fn on_level_fetched(&mut self, lock: Key, subs: &mut SubRequests, cx: &mut Context) -> Next {
        let is_unflatten = matches!(self.task, SweepTask::Unflatten { .. });
        let sub = &mut subs[lock];
        let unit = sub.block;
        let level = cx.pgs[sub.pg].level;
        let old_level = cx.layers.last_level();
        // In a lost range, a block that is freed would be lost instead of showing the old layer.
        if is_unflatten && level == 0 && unit < lost::lost_end(sub.pg, cx) {
            return Next::Finish(Ok(()));
        }
        let levels = &mut self.step(unit).levels;
        levels.add(sub, cx);
        if level + 1 == old_level && levels.is_last_empty() {
            return Next::Finish(Ok(()));
        }
        if level < old_level {
            return Next::Restart { level: level + 1 };
        }
        let levels = std::mem::take(levels);
        let pg = &cx.pgs[cx.pgs.of_block(0, unit)];
        let blocks =
            if is_unflatten { levels.duplicates(unit, pg) } else { levels.changes(unit, pg) };
        self.write_unit(lock, blocks, subs, cx)
    }

    /// Starts the writes of the step with this lock, one for each run of `blocks` that is not absent.
    fn write_unit(
        &mut self,
        lock: Key,
        mut blocks: Vec<BlockState>,
        subs: &mut SubRequests,
        cx: &mut Context,
    ) -> Next {
        let unit = subs[lock].block;
        subs.rewind(lock, 0, cx);
        if !self.suspects.may_copy(unit, &blocks, cx.env.now_us) {
            return Next::Finish(Err(ClientError::BadBlock { offset: unit * BLOCK }));
        }
        mutant!(LostBlockSkipped => for state in &mut blocks {
            if let BlockState::Lost { .. } = state {
                *state = BlockState::Absent;
            }
        });
        let pg = &cx.pgs[subs[lock].pg];
        let runs = pg.scheme.sweeps().runs(unit, &mut blocks, pg);
        if runs.is_empty() {
            return Next::Finish(Ok(()));
        }
        self.step(unit).blocks = blocks;
        for run in runs {
            match self.task {
                SweepTask::Unflatten { .. } => self.release_run(unit, run, subs, cx),
                _ => self.copy_run(unit, run, subs, cx),
            }
        }
        Next::Wait
    }

    fn copy_run(&mut self, unit: u64, run: Range<u64>, subs: &mut SubRequests, cx: &mut Context) {
        let in_unit = (run.start - unit) as usize..(run.end - unit) as usize;
        let work = cx.pgs.own_scheme().sweeps().copy_work(&self.step(unit).blocks[in_unit]);
        mutant!(PassBeforeCopy => self.release_run(unit, run.clone(), subs, cx));
        let owner = Owner::Sweep(SweepPart::Copy { unit });
        let mut write =
            SubRequest::new(owner, cx.pgs.of_block(0, unit), self.target(cx), run, work);
        write.origin = self.origin();
        self.start_write(unit, write, subs, cx);
    }

    /// Frees a range of blocks in the upper layer of a merge. The lower layer must already have
    /// those blocks on every member.
    fn release_run(
        &mut self,
        unit: u64,
        run: Range<u64>,
        subs: &mut SubRequests,
        cx: &mut Context,
    ) {
        if let SweepTask::Merge { upper, .. } | SweepTask::Unflatten { root: upper } = self.task {
            let work = Work::Write(Body::Pass { blocks: (run.end - run.start) as u32 });
            let owner = Owner::Sweep(SweepPart::Release { unit });
            let write = SubRequest::new(owner, cx.pgs.of_block(0, unit), upper, run, work);
            self.start_write(unit, write, subs, cx);
        }
    }

    /// Starts one write of a sweep. The write takes no range lock, because its step already holds
    /// one.
    fn start_write(
        &mut self,
        unit: u64,
        write: SubRequest,
        subs: &mut SubRequests,
        cx: &mut Context,
    ) {
        self.step(unit).open_writes += 1;
        cx.extents.record_write(write.range(), true);
        cx.ready.push_back(subs.insert(write));
    }

    fn on_copied(
        &mut self,
        unit: u64,
        copy: &SubRequest,
        error: Option<ClientError>,
        subs: &mut SubRequests,
        cx: &mut Context,
    ) {
        if error.is_none() {
            return self.release_run(unit, copy.range(), subs, cx);
        }
        // Each block that a merge can copy frees one in the upper layer, and so makes room for the next.
        let pg = &cx.pgs[copy.pg];
        let runs = pg.scheme.sweeps().smallest_runs(copy.range(), pg);
        if runs.len() > 1 && self.is_merge() {
            cover!("sweep copies block by block");
            runs.into_iter().for_each(|run| self.copy_run(unit, run, subs, cx));
        } else {
            self.step(unit).stall = Some(Stall::NoSpace);
        }
    }

    /// Counts the end of a step's write. Returns the step's lock if no other write is open.
    fn on_write_done(&mut self, unit: u64, subs: &SubRequests) -> Option<Key> {
        let step = self.step(unit);
        assert!(
            matches!(subs[step.lock].stage, Stage::Locked),
            "a step holds its lock while it writes"
        );
        step.open_writes -= 1;
        (step.open_writes == 0).then_some(step.lock)
    }

    fn end_step(&mut self, unit: u64, error: Option<ClientError>, env: &Env) {
        let step = self.steps.remove(&unit).expect("a step ends once");
        assert!(step.open_writes == 0, "a step ends after its writes");
        let stall = match error {
            Some(ClientError::BadBlock { .. }) => Some(Stall::Unreadable),
            Some(_) => Some(Stall::NoSpace),
            None => step.stall,
        };
        if self.is_flatten() && stall == Some(Stall::NoSpace) {
            self.refused_unit = Some(unit);
            self.retries.clear();
        } else if self.refused_unit == Some(unit) {
            self.refused_unit = None;
        }
        if let Some(stall) = stall {
            cover!("sweep step postponed");
            self.postpone(unit, stall, env);
        }
    }

    fn postpone(&mut self, unit: u64, stall: Stall, env: &Env) {
        self.failed.insert(unit);
        self.stall = Some(stall);
        self.retry_at_us = env.now_us + 2 * env.timing.report_after_us;
    }

    fn report(&mut self, is_swept: bool, cx: &mut Context) {
        let now_us = cx.env.now_us;
        let done = ChainReport::Swept(self.task);
        let has_just_finished = is_swept && self.reported != Some(done);
        if now_us < self.report_at_us && !has_just_finished {
            return;
        }
        let (report, interval_us) = if is_swept {
            (done, REPORT_INTERVAL_US)
        } else {
            (self.progress(cx), PROGRESS_INTERVAL_US)
        };
        self.report_at_us = now_us + interval_us;
        if self.reported.replace(report) != Some(report) || is_swept {
            cx.report_chain(report);
        }
    }

    fn progress(&self, cx: &Context) -> ChainReport {
        let unit_blocks = cx.extents.unit_blocks();
        let count = |below| cx.extents.count_below(self.listed_scope(), below);
        let failed = &self.failed;
        let done = count(self.cursor / unit_blocks).saturating_sub(failed.len() as u64);
        let percent = (done * 100 / count(u64::MAX).max(1)).min(99) as u8;
        let stall =
            if failed.is_empty() && self.refused_unit.is_none() { None } else { self.stall };
        ChainReport::Progress { percent, stall }
    }
}

fn unlock_unit(lock: &SubRequest, subs: &mut SubRequests, cx: &mut Context) {
    mutant!(SweepWithoutLock => return);
    subs.unlock(lock, cx);
}
