//! The history of each sampled sector, and the check that it is linearizable.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine::head::Segment;
use shoal_types::{HeadEpoch, VolumeId};

use super::fills::OUTDATED;
use super::guarantees::Guarantees;
use super::losses::Loss;
use crate::Exemption;
use crate::context::Context;
use crate::history::value::{SECTOR_BYTES, SECTORS, value_of};
use crate::history::{Action, Register, is_linearizable};

#[derive(Default)]
pub struct Histories {
    /// A logical clock that gives each start and end of a request a distinct time.
    clock: u64,
    /// The history of each sampled sector, by timeline and sector number.
    registers: BTreeMap<(Timeline, u64), Register>,
    /// For each rollback of a volume, the newest head epoch before it.
    rollbacks: BTreeMap<VolumeId, Vec<HeadEpoch>>,
    /// The timelines that began with the content of a snapshot.
    origins: BTreeMap<Timeline, Origin>,
    /// The timelines that began with a backup, each with the logical time at which its restore ended.
    restored: BTreeMap<Timeline, Option<u64>>,
    /// The logical time at which each value was submitted.
    write_starts: BTreeMap<u64, u64>,
    /// The newest head of each volume that became active, and the logical time at which it did.
    served: BTreeMap<VolumeId, (HeadEpoch, u64)>,
}

/// A volume between two rollbacks: its ID, and the number of earlier rollbacks.
pub type Timeline = (VolumeId, usize);

/// The snapshot from which a clone or a rollback starts.
#[derive(Clone, Copy, Debug)]
struct Origin {
    timeline: Timeline,
    /// The logical times at which the snapshot was sealed, and at which the new timeline began.
    sealed_at: u64,
    began_at: u64,
}

#[derive(Clone, Debug)]
pub struct PendingOp {
    pub volume: VolumeId,
    /// `None` for the final read of a volume.
    pub client: Option<u64>,
    pub head: u64,
    pub head_epoch: HeadEpoch,
    /// The number of cluster recoveries that the head or the endpoint knows of.
    pub recoveries: u32,
    pub start: u64,
    /// The virtual time of `start`.
    pub start_us: u64,
    pub kind: OpKind,
    /// The first sector; `count` is in sectors too.
    pub from: u64,
    pub count: u64,
    /// The request was beyond the size that the head knew when it arrived. A lane's refusal may reach
    /// the client only after the head has learned of a resize.
    pub is_beyond_known_size: bool,
    /// The client has stopped waiting for the reply.
    pub abandoned: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpKind {
    Read,
    /// Queries the allocated ranges. Each hole in the reply is checked like a read of zeros.
    Allocation,
    Write(u64),
    Flush,
}

impl OpKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Allocation => "allocation",
            Self::Write(0) => "zero",
            Self::Write(_) => "write",
            Self::Flush => "flush",
        }
    }
}

impl Histories {
    /// Advances the logical clock. Times 0 and 1 precede all requests.
    pub fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock + 1
    }

    /// Returns the logical time of the last start or end.
    pub fn now(&self) -> u64 {
        self.clock + 1
    }

    /// Returns the current timeline of the volume.
    pub fn timeline(&self, volume: VolumeId) -> Timeline {
        (volume, self.rollbacks.get(&volume).map_or(0, Vec::len))
    }

    /// Ends the volume's timeline. The heads up to `head_epoch` remain in the old one.
    pub fn roll_back(&mut self, volume: VolumeId, head_epoch: HeadEpoch) {
        self.rollbacks.entry(volume).or_default().push(head_epoch);
    }

    /// Sets the initial value of each sector in the volume's current timeline, from a snapshot of the
    /// timeline `of`.
    pub fn start_from(
        &mut self,
        volume: VolumeId,
        (of, sealed_at): (Timeline, u64),
        content: &BTreeMap<u64, u64>,
    ) {
        let timeline = self.timeline(volume);
        self.origins.insert(timeline, Origin { timeline: of, sealed_at, began_at: self.now() });
        let registers = content
            .iter()
            .map(|(sector, value)| ((timeline, *sector), Register::starting_with(*value)));
        self.registers.extend(registers);
    }

    /// Sets the initial value of a block in a volume that no client has used yet.
    pub fn start_block_with(&mut self, volume: VolumeId, block: u64, value: u64) {
        for sector in (block * SECTORS..(block + 1) * SECTORS).filter(|s| is_sampled(*s)) {
            *self.register(self.timeline(volume), sector) = Register::starting_with(value);
        }
    }

    /// Records that a restore is still writing the content with which the volume's timeline begins.
    pub fn continue_restore(&mut self, volume: VolumeId) {
        self.restored.insert(self.timeline(volume), None);
    }

    /// Records that no restore writes to the volume any more.
    pub fn end_restore(&mut self, volume: VolumeId) {
        let now = self.now();
        let own = self.restored.iter_mut().filter(|((of, _), _)| *of == volume);
        own.for_each(|(_, end)| _ = end.get_or_insert(now));
    }

    /// Lets a block take `value` once, at any later time.
    pub fn allow_overwrite(&mut self, volume: VolumeId, block: u64, value: u64) {
        let now = self.tick();
        for sector in (block * SECTORS..(block + 1) * SECTORS).filter(|s| is_sampled(*s)) {
            self.register(self.timeline(volume), sector).add(now, None, Action::Write(value));
        }
    }

    /// Returns the logical time at which the write of `value` was submitted; 0 for zeros.
    pub fn write_start(&self, value: u64) -> u64 {
        self.write_starts.get(&value).copied().unwrap_or(0)
    }

    fn timeline_of(&self, pending: &PendingOp) -> Timeline {
        let epochs = self.rollbacks.get(&pending.volume).into_iter().flatten();
        (pending.volume, epochs.filter(|epoch| **epoch < pending.head_epoch).count())
    }

    /// Returns whether the volume was rolled back after the request's head was granted. The head's
    /// device was then detached by force, and its results have no meaning.
    pub fn is_rolled_back(&self, pending: &PendingOp) -> bool {
        self.timeline_of(pending) != self.timeline(pending.volume)
    }

    /// Records that every in-sync member has installed this head epoch, which fences all older
    /// heads.
    pub fn served(&mut self, volume: VolumeId, head_epoch: HeadEpoch) {
        let now = self.tick();
        let newest = self.served.entry(volume).or_insert((head_epoch, now));
        if newest.0 < head_epoch {
            *newest = (head_epoch, now);
        }
    }

    /// Returns whether a newer head was active before the request started. Such a write must never
    /// take effect.
    pub fn is_fenced(&self, pending: &PendingOp) -> bool {
        let newest = self.served.get(&pending.volume);
        newest.is_some_and(|(epoch, since)| *epoch > pending.head_epoch && *since < pending.start)
    }

    pub fn record_write_start(&mut self, value: u64, start: u64) {
        self.write_starts.insert(value, start);
    }

    pub fn register(&mut self, timeline: Timeline, sector: u64) -> &mut Register {
        self.registers.entry((timeline, sector)).or_default()
    }

    /// Ends each unanswered write at the time that `end_of` returns for its volume, sector and value.
    pub fn limit(&mut self, end_of: impl Fn(VolumeId, u64, u64) -> Option<u64>) {
        for (&((volume, _), sector), register) in &mut self.registers {
            register.limit(|value| end_of(volume, sector, value));
        }
    }

    pub fn refuse(&mut self, pending: &PendingOp, value: u64) {
        for sector in (pending.from..pending.from + pending.count).filter(|s| is_sampled(*s)) {
            let register = self.register(self.timeline_of(pending), sector);
            register.refuse(pending.start, value, pending.head_epoch);
        }
    }

    pub fn add(&mut self, pending: &PendingOp, end: Option<u64>, action: impl Fn(u64) -> Action) {
        for sector in (pending.from..pending.from + pending.count).filter(|s| is_sampled(*s)) {
            let register = self.register(self.timeline_of(pending), sector);
            register.add_after(pending.recoveries, pending.start, end, action(sector));
        }
    }

    /// Returns the history of a sector, with a fallback for each of its losses.
    fn with_losses(&self, timeline: Timeline, sector: u64, losses: &[Loss]) -> Register {
        let mut register = self.registers.get(&(timeline, sector)).cloned().unwrap_or_default();
        for loss in losses {
            register.ignore_old_heads(loss.recovery, loss.start);
            let mut values = register.held_between(loss.since, loss.start);
            values.extend(self.held_earlier(timeline, sector, loss));
            register.add_fallback(loss.start, loss.end, values);
        }
        register
    }

    /// Returns the values of other timelines to which a loss may return a sector: those that the
    /// replica had instead of its snapshot or its backup, and those from before a rollback that was missed.
    fn held_earlier(&self, timeline: Timeline, sector: u64, loss: &Loss) -> BTreeSet<u64> {
        let mut values = BTreeSet::new();
        if self.restored.get(&timeline).is_some_and(|end| end.is_none_or(|end| loss.since <= end)) {
            values.extend([0, OUTDATED]);
            let earlier = timeline.1.checked_sub(1).map(|count| ((timeline.0, count), sector));
            let register = earlier.and_then(|key| self.registers.get(&key));
            values.extend(register.into_iter().flat_map(|one| one.held_between(0, u64::MAX)));
        }
        let Some(origin) = self.origins.get(&timeline) else { return values };
        let mut add = |earlier: Timeline, left_at: u64, until: u64| {
            if loss.since <= left_at {
                let register = self.registers.get(&(earlier, sector));
                values
                    .extend(register.map_or([0].into(), |one| one.held_between(loss.since, until)));
                values.extend(self.held_earlier(earlier, sector, loss));
            }
        };
        add(origin.timeline, origin.sealed_at, origin.sealed_at);
        if let (volume, rollbacks @ 1..) = timeline
            && loss.cause == Exemption::MissedChange
        {
            // A head that the rollback detached by force can still write to the old timeline.
            add((volume, rollbacks - 1), origin.began_at, origin.began_at.max(loss.start));
        }
        values
    }

    /// Returns the loss that explains why a snapshot, which was taken during `span`, holds `value`.
    pub fn find_loss_of_snapshot(
        &self,
        (timeline, sector): (Timeline, u64),
        span: (u64, u64),
        value: u64,
        losses: &[Loss],
    ) -> Option<Loss> {
        let explains = |loss: &&Loss| {
            let held = self.with_losses(timeline, sector, losses);
            held.held_between(loss.since.min(span.0), span.1).contains(&value)
                || self.held_earlier(timeline, sector, loss).contains(&value)
        };
        let overlaps = |loss: &&Loss| loss.since <= span.1 && span.0 <= loss.start;
        losses.iter().filter(overlaps).find(explains).copied()
    }

    /// Checks every history. It relaxes a check only as far as that history needs, and records it.
    pub fn check_linearizable(&self, guarantees: &Guarantees, cx: &Context) {
        for (&(timeline, sector), register) in &self.registers {
            if is_linearizable(register) {
                continue;
            }
            // A fenced head's write to an evicted replica may become visible after a recovery that
            // counts this replica as in sync and does not know of the newer head.
            let volume = timeline.0;
            let forgotten = |head| guarantees.predates_risky_recovery(volume, sector, head, cx);
            if is_linearizable(&register.with_refused(forgotten)) {
                cx.exempt(Exemption::FencedWriteAppeared);
                continue;
            }
            let losses = guarantees.losses_of(volume, sector, cx);
            let register = self.with_losses(timeline, sector, &losses).with_refused(forgotten);
            if !is_linearizable(&register) {
                let lines = register.lines().join("\n  ");
                return cx.fail(format!(
                    "volume {volume} sector {sector} is not linearizable:\n  {lines}"
                ));
            }
            losses.iter().for_each(|loss| cx.exempt(loss.cause));
        }
    }
}

/// Histories are kept for the first, a middle and the last sector of each block.
pub fn is_sampled(sector: u64) -> bool {
    matches!(sector % SECTORS, 0 | 3 | 7)
}

/// Returns the value of each sector of a read, or `None` if the reply is not valid data.
pub fn sector_values(segments: &[Segment]) -> Option<Vec<u64>> {
    let mut values = Vec::new();
    for segment in segments {
        match segment {
            Segment::Data(data) => {
                for sector in data.chunks(SECTOR_BYTES) {
                    values.push(value_of(sector)?);
                }
            }
            Segment::Zeros(len) => values.resize(values.len() + len / SECTOR_BYTES, 0),
            Segment::Allocated(_) | Segment::Unchanged(_) => return None,
        }
    }
    Some(values)
}
