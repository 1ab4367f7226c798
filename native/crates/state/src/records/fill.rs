//! What a volume still lacks while a restore fills it and clients already use it
//! (`docs/internals/backups.md`, rules P1 to P8).

use std::ops::Range;

use serde::{Deserialize, Serialize};
use shoal_engine::head::FillOrder;
use shoal_types::{PeerId, mutant};
use ts_rs::TS;

use crate::Volume;
use crate::codec::codec_struct;
use crate::hex::TransferId;

/// The most ranges into which the missing part of a volume may be divided.
pub(crate) const FILL_RANGES_MAX: usize = 4096;
/// The most ranges for which clients can be recorded as waiting.
const WANTED_MAX: usize = 32;

/// A set of bytes, as ascending ranges of (offset, length) that neither overlap nor touch.
type Ranges = Vec<(u64, u64)>;

/// The ranges of a volume that its restore has yet to write. All ranges are (offset, length) in bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[ts(rename = "FillRecord")]
pub struct Fill {
    /// The ascending ranges that only the restore may write, and that no client may use.
    pub missing: Vec<(u64, u64)>,
    /// Those of the missing ranges that the present attempt cannot restore. Requests for them fail.
    pub damaged: Vec<(u64, u64)>,
    /// The ranges for which clients wait, oldest first.
    pub wanted: Vec<(u64, u64)>,
    /// The newest attempt of the restore.
    pub writer: Option<FillWriter>,
    /// Whether the restore fetches only what clients ask for.
    pub is_on_demand: bool,
    /// Whether the volume or its group has had a client. From then on, nothing undoes the restore.
    pub is_used: bool,
    /// The incarnation of the cluster in which the operator has last asked for the restore.
    pub incarnation: u32,
}

/// One attempt of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct FillWriter {
    /// The peer that runs it, and that runs the head while the volume is detached.
    pub peer: PeerId,
    /// The random ID of the attempt.
    pub transfer: TransferId,
}

impl Fill {
    /// Returns the record of a volume that lacks all of its `size_bytes`.
    pub(crate) fn new(size_bytes: u64, incarnation: u32) -> Self {
        Self {
            missing: vec![(0, size_bytes)],
            damaged: Vec::new(),
            wanted: Vec::new(),
            writer: None,
            is_on_demand: false,
            is_used: false,
            incarnation,
        }
    }

    /// Returns what the volume's head must know of this record.
    pub fn order(&self) -> FillOrder {
        let bounds = |all: &[(u64, u64)]| all.iter().map(bounds_of).collect();
        FillOrder {
            missing: bounds(&self.missing),
            damaged: bounds(&self.damaged),
            wanted: bounds(&self.wanted),
            attempt: self.writer.map(|writer| u64::from_be_bytes(writer.transfer.0)),
        }
    }

    /// Returns the peer that needs a head in order to copy in the background.
    pub(crate) fn copying_peer(&self) -> Option<PeerId> {
        let is_copying = !self.is_on_demand && !self.missing.is_empty();
        if is_copying { self.writer.map(|writer| writer.peer) } else { None }
    }

    /// Returns whether a recovery of the cluster may have returned to a record from before some ranges
    /// were handed to the clients, who may have written them since (rule P6).
    pub(crate) fn is_in_doubt(&self, incarnation: u32) -> bool {
        mutant!(FillContinuesAfterRecovery => return false);
        self.is_used && self.incarnation != incarnation
    }

    /// Lets all requests for the missing ranges fail, if those are in doubt (rule P6).
    pub(crate) fn withhold_if_in_doubt(&mut self, incarnation: u32) {
        if self.is_in_doubt(incarnation) {
            *self = self.advanced(&[], &self.missing);
        }
    }

    /// Counts all that was written as lost. Only a volume that has had no client allows that.
    pub(crate) fn restart(&mut self, size_bytes: u64, incarnation: u32) {
        *self = Self { is_on_demand: self.is_on_demand, ..Self::new(size_bytes, incarnation) };
    }

    /// Records that a client waits for a range, unless that is known, needless, or one too many.
    pub(crate) fn add_wanted(&mut self, range: (u64, u64)) {
        if self.wanted.len() < WANTED_MAX && !self.wanted.contains(&range) && self.can_supply(range)
        {
            self.wanted.push(range);
        }
    }

    /// Returns the record after the `present` ranges have been handed to the clients, except for those that
    /// are `damaged` or were so before. The arguments may be in any order.
    pub(crate) fn advanced(&self, present: &[(u64, u64)], damaged: &[(u64, u64)]) -> Self {
        let intact = subtract(&self.missing, &normalize([&self.damaged[..], damaged].concat()));
        let damaged = subtract(&self.missing, &intact);
        let missing = subtract(&self.missing, &subtract(&normalize(present.to_vec()), &damaged));
        let mut next = Self { missing, damaged, wanted: Vec::new(), ..*self };
        next.wanted = self.wanted.iter().copied().filter(|range| next.can_supply(*range)).collect();
        next
    }

    /// Returns whether some of the range is missing and not damaged.
    fn can_supply(&self, range: (u64, u64)) -> bool {
        let asked = normalize(vec![range]);
        let missing = subtract(&asked, &subtract(&asked, &self.missing));
        !subtract(&missing, &self.damaged).is_empty()
    }
}

impl Volume {
    /// Makes the volume's restore final, if it has one (rule P5). The new chain epoch makes every store save
    /// that before it accepts the write of a client (rule P7).
    pub(crate) fn keep_fill(&mut self) {
        if let Some(fill) = self.fill.as_mut().filter(|fill| !fill.is_used) {
            fill.is_used = true;
            mutant!(FirstUseNotWrittenAhead => return);
            self.tree.epoch = self.tree.epoch.next();
        }
    }

    /// Returns whether an attachment may have a head or a forwarder, whose requests would fail if a job
    /// took the head (rule P8). A peer that counts as down may only be cut off.
    pub(crate) fn may_have_requests(&self) -> bool {
        mutant!(FillDeposesClient => return false);
        self.head.owner.is_some_and(|owner| self.attachment_of(owner.peer).is_some())
            || self.forwarders.iter().any(|forwarder| forwarder.is_running)
    }
}

fn bounds_of(&(offset, length): &(u64, u64)) -> Range<u64> {
    offset..offset.saturating_add(length)
}

/// Sorts and joins any ranges.
fn normalize(mut ranges: Ranges) -> Ranges {
    ranges.sort_unstable();
    let mut joined = Ranges::new();
    for range in ranges.iter().map(bounds_of).filter(|range| !range.is_empty()) {
        match joined.last_mut() {
            Some((offset, length)) if range.start <= *offset + *length => {
                *length = (*length).max(range.end - *offset);
            }
            _ => joined.push((range.start, range.end - range.start)),
        }
    }
    joined
}

/// Returns the bytes of the set `ranges` that are outside the set `removed`.
fn subtract(ranges: &[(u64, u64)], removed: &[(u64, u64)]) -> Ranges {
    let mut left = Ranges::new();
    for Range { mut start, end } in ranges.iter().map(bounds_of) {
        let first = removed.partition_point(|one| bounds_of(one).end <= start);
        for hole in removed[first..].iter().map(bounds_of).take_while(|hole| hole.start < end) {
            if start < hole.start {
                left.push((start, hole.start - start));
            }
            start = hole.end;
        }
        if start < end {
            left.push((start, end - start));
        }
    }
    left
}

codec_struct!(Fill { missing, damaged, wanted, writer, is_on_demand, is_used, incarnation });
codec_struct!(FillWriter { peer, transfer });
