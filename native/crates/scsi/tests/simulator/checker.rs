//! The model disk, and the checks of its writes and of the responses to initiators.
//!
//! Each attempt of a write has its own value, and each REGISTER its own key, so every effect can be
//! traced to its attempt. The order of effects is known, and needs no search.

use std::collections::BTreeMap;

use shoal_scsi::{Nexus, Sense, Status, UnitRecord};

pub const BLOCKS: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// A write overwrote one that began after its command had completed.
    LateWrite,
    /// One attempt was applied again after its block had been read (rule B5).
    WriteAppliedTwice,
    /// A write was applied although the committed reservation forbids it.
    ForbiddenWrite,
    /// A write was applied after a PREEMPT AND ABORT had ended its task.
    AbortedWriteApplied,
    /// A COMPARE AND WRITE replaced other data than it expected.
    ComparisonOutdated,
    /// A conflict was reported that no record during the attempt justifies.
    FalseConflict,
    /// An attempt took effect, and was reported as failed.
    EffectDenied,
    /// An attempt was reported as successful, and had no effect.
    EffectMissing,
    /// A read returned what the block did not hold at any time during the attempt.
    StaleRead,
    /// A command succeeded although its session was owed a unit attention.
    AttentionMissing,
    /// A block was refused as out of range after some gateway had reported a capacity that includes it.
    FalseOutOfRange,
    /// A gateway that is cut off still has sessions (rule G17).
    DeadPathKept,
    /// A gateway that can serve has closed a session as if it were cut off (rule G17).
    WorkingPathClosed,
    UnexpectedStatus,
    /// An initiator made no progress after the faults had ended.
    Stalled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Read,
    ReadCapacity,
    /// A read of the last block that any initiator has learned of.
    ReadEnd,
    Write,
    CompareAndWrite {
        expected: u64,
    },
    Register,
    /// RESERVE, RELEASE or PREEMPT AND ABORT.
    OtherReservation,
}

#[derive(Clone, Debug)]
pub struct Attempt {
    /// The ID of the command's first attempt.
    pub command: u64,
    pub kind: Kind,
    pub block: usize,
    pub nexus: Nexus,
    pub sent_us: u64,
    /// When the gateway received the command, without its data.
    pub begun_us: u64,
    pub has_effect: bool,
}

pub struct Checker {
    pub attempts: BTreeMap<u64, Attempt>,
    completed_us: BTreeMap<u64, u64>,
    /// The values of each block and the unit records, each with the time from which it held.
    values: [Vec<(u64, u64)>; BLOCKS],
    records: Vec<(u64, UnitRecord)>,
    /// How often each block has been read, and how often when each attempt was first applied.
    reads: [u64; BLOCKS],
    reads_at_write: BTreeMap<u64, u64>,
    /// When a nexus was preempted.
    preemptions: Vec<(u64, Nexus)>,
    /// The nexus of each session, and since when it is owed an attention.
    sessions: BTreeMap<u64, (Nexus, Option<u64>)>,
    /// The highest block that a READ CAPACITY has returned.
    pub last_block: u32,
    /// The peer that receives nothing from the others.
    pub isolated: Option<usize>,
    pub violation: Option<Violation>,
}

/// The workload reserves only with the type "write exclusive, registrants only".
fn forbids_writes(record: &UnitRecord, nexus: &Nexus) -> bool {
    record.reservation.is_some() && record.registrations.iter().all(|one| one.nexus != *nexus)
}

/// Returns the entries of a history that held at `start_us` or later.
fn since<T>(history: &[(u64, T)], start_us: u64) -> impl Iterator<Item = &T> {
    let first = history.partition_point(|(from_us, _)| *from_us < start_us).saturating_sub(1);
    history[first..].iter().map(|(_, entry)| entry)
}

impl Checker {
    pub fn new() -> Self {
        Self {
            attempts: BTreeMap::new(),
            completed_us: BTreeMap::new(),
            values: [(); BLOCKS].map(|()| vec![(0, 0)]),
            records: vec![(0, UnitRecord::default())],
            reads: [0; BLOCKS],
            reads_at_write: BTreeMap::new(),
            preemptions: Vec::new(),
            sessions: BTreeMap::new(),
            last_block: 0,
            isolated: None,
            violation: None,
        }
    }

    pub fn forbid(&mut self, violation: Violation, has_happened: bool) {
        self.violation = self.violation.or(has_happened.then_some(violation));
    }

    /// Reads a block of the disk. Those that growth has added are never written.
    pub fn read(&mut self, block: usize) -> u64 {
        if block >= BLOCKS {
            return 0;
        }
        self.reads[block] += 1;
        self.value(block)
    }

    fn value(&self, block: usize) -> u64 {
        self.values[block].last().unwrap().1
    }

    pub fn record(&self) -> &UnitRecord {
        &self.records.last().unwrap().1
    }

    pub fn on_session(&mut self, session: u64, nexus: Nexus) {
        self.sessions.insert(session, (nexus, None));
    }

    pub fn on_completed(&mut self, now_us: u64, command: u64) {
        self.completed_us.insert(command, now_us);
    }

    /// Applies the write of attempt `id` to the disk.
    pub fn write(&mut self, now_us: u64, id: u64) {
        let Attempt { command, kind, block, nexus, begun_us, .. } = self.attempts[&id].clone();
        let old = self.value(block);
        let old_sent_us = self.attempts.get(&old).map_or(0, |other| other.sent_us);
        let is_late = self.completed_us.get(&command).is_some_and(|at_us| *at_us < old_sent_us);
        self.forbid(Violation::LateWrite, is_late);
        if let Kind::CompareAndWrite { expected } = kind {
            self.forbid(Violation::ComparisonOutdated, old != expected && old != id);
        }
        let reads = *self.reads_at_write.entry(id).or_insert(self.reads[block]);
        self.forbid(Violation::WriteAppliedTwice, reads != self.reads[block]);
        self.forbid(Violation::ForbiddenWrite, forbids_writes(self.record(), &nexus));
        let is_aborted = self.preemptions.iter().any(|(at, of)| *at > begun_us && *of == nexus);
        self.forbid(Violation::AbortedWriteApplied, is_aborted);
        self.attempts.get_mut(&id).unwrap().has_effect = true;
        self.values[block].push((now_us, id));
    }

    /// Only PREEMPT AND ABORT removes registrations in this workload.
    pub fn commit(&mut self, now_us: u64, record: UnitRecord) {
        for old in self.record().registrations.clone() {
            if record.key_of(&old.nexus).is_none() {
                let sessions = self.sessions.values_mut().filter(|(nexus, _)| *nexus == old.nexus);
                sessions.for_each(|(_, owed_us)| *owed_us = owed_us.or(Some(now_us)));
                self.preemptions.push((now_us, old.nexus));
            }
        }
        for registration in &record.registrations {
            self.attempts.get_mut(&registration.key).unwrap().has_effect = true;
        }
        self.records.push((now_us, record));
    }

    /// Checks a status at the moment when the gateway sends it. `value` is what a read returns.
    pub fn on_status(&mut self, session: u64, id: u64, status: Status, value: u64) {
        let Attempt { kind, block, nexus, sent_us, has_effect, .. } = self.attempts[&id].clone();
        let is_traced = matches!(kind, Kind::Write | Kind::CompareAndWrite { .. } | Kind::Register);
        self.forbid(Violation::EffectDenied, has_effect && status != Status::Good);
        let owed_us = &mut self.sessions.get_mut(&session).unwrap().1;
        match status {
            Status::Good => {
                let is_owed = owed_us.is_some_and(|at_us| at_us < sent_us);
                self.forbid(Violation::AttentionMissing, is_owed);
                self.forbid(Violation::EffectMissing, is_traced && !has_effect);
                let was_held = since(&self.values[block], sent_us).any(|held| *held == value);
                self.forbid(Violation::StaleRead, kind == Kind::Read && !was_held);
                if kind == Kind::ReadCapacity {
                    self.last_block = self.last_block.max((value >> 32) as u32);
                }
            }
            Status::CheckCondition(Sense::LBA_OUT_OF_RANGE) => {
                self.forbid(Violation::FalseOutOfRange, true);
            }
            Status::ReservationConflict
                if matches!(kind, Kind::Register | Kind::OtherReservation) => {}
            Status::ReservationConflict => {
                let is_justified = since(&self.records, sent_us).any(|r| forbids_writes(r, &nexus));
                self.forbid(Violation::FalseConflict, kind == Kind::Read || !is_justified);
            }
            Status::CheckCondition(Sense::REGISTRATIONS_PREEMPTED) => *owed_us = None,
            Status::CheckCondition(Sense { code: (6 | 14, ..), .. }) | Status::TaskAborted => {}
            _ => self.forbid(Violation::UnexpectedStatus, true),
        }
    }
}
