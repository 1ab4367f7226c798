//! The history of each sampled sector, and the check that it is linearizable.

use std::collections::BTreeMap;

use shoal_engine::head::Segment;
use shoal_types::{HeadEpoch, VolumeId};

use super::guarantees::Guarantees;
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
    /// The logical time at which each value was submitted.
    write_starts: BTreeMap<u64, u64>,
    /// The newest head of each volume that became active, and the logical time at which it did.
    served: BTreeMap<VolumeId, (HeadEpoch, u64)>,
}

/// A volume between two rollbacks: its ID, and the number of earlier rollbacks.
pub type Timeline = (VolumeId, usize);

#[derive(Clone, Debug)]
pub struct PendingOp {
    pub volume: VolumeId,
    /// `None` for the final read of a volume.
    pub client: Option<u64>,
    pub head: u64,
    pub head_epoch: HeadEpoch,
    pub start: u64,
    pub kind: OpKind,
    /// The first sector; `count` is in sectors too.
    pub from: u64,
    pub count: u64,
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

    /// Returns the current timeline of the volume.
    pub fn timeline(&self, volume: VolumeId) -> Timeline {
        (volume, self.rollbacks.get(&volume).map_or(0, Vec::len))
    }

    /// Ends the volume's timeline. The heads up to `head_epoch` remain in the old one.
    pub fn roll_back(&mut self, volume: VolumeId, head_epoch: HeadEpoch) {
        self.rollbacks.entry(volume).or_default().push(head_epoch);
    }

    /// Sets the initial value of each sector in the volume's current timeline.
    pub fn start_from(&mut self, volume: VolumeId, content: &BTreeMap<u64, u64>) {
        let timeline = self.timeline(volume);
        let registers = content
            .iter()
            .map(|(sector, value)| ((timeline, *sector), Register::starting_with(*value)));
        self.registers.extend(registers);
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
            register.add(pending.start, end, action(sector));
        }
    }

    /// Checks and ends every history.
    pub fn check_linearizable(&mut self, guarantees: &Guarantees, cx: &mut Context) {
        let histories = std::mem::take(&mut self.registers);
        for (((volume, _), sector), register) in &histories {
            // A fenced head's write to an evicted replica may become visible after a recovery that
            // counts this replica as in sync and does not know of the newer head.
            let forgotten = |head| guarantees.predates_risky_recovery(*volume, *sector, head, cx);
            let is_valid = if guarantees.review.is_forfeited(*volume, cx) {
                // Its layers may be combined in any way, but no block may come from elsewhere.
                let related = histories.iter().filter(|(((other, _), at), _)| {
                    at == sector && guarantees.review.may_inherit_from(*volume, *other)
                });
                register
                    .has_only_read(&related.flat_map(|(_, register)| register.written()).collect())
            } else if guarantees.may_be_stale(*volume, *sector, cx) {
                register.has_only_written()
            } else {
                is_linearizable(&register.with_refused(forgotten))
            };
            if !is_valid {
                let lines = register.lines().join("\n  ");
                return cx.fail(format!(
                    "volume {volume} sector {sector} is not linearizable:\n  {lines}"
                ));
            }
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
