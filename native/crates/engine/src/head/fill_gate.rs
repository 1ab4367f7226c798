//! Lets a volume serve its clients while a restore is still filling it (`docs/internals/backups.md`, rules
//! P1 to P4).
//!
//! Every request passes the [`FillGate`] before anything else. The cluster state divides the volume into
//! two parts: the restore writes only the *missing* ranges, and clients use only the others. A client's
//! request for a missing range waits here, and the gate asks the restore to fetch that range first.

use std::ops::Range;

use shoal_types::mutant;

use super::api::{ClientError, ClientOp, ClientReply, HeadCommand, OpTrace, Segment};
use super::chain::{ChainReport, FillOrder};
use super::context::{Context, Env};
use super::{Head, HeadPhase};
use crate::client::OpKind;

/// The most ranges that a head has asked for at one time.
const DEMANDS_MAX: usize = 16;
/// The longest range of one demand. A longer request asks again when that has arrived.
const DEMAND_BYTES_MAX: u64 = 32 << 20;
/// A demand begins and ends at a multiple of this, so that neighbouring requests share it.
const DEMAND_ALIGNMENT_BYTES: u64 = 1 << 20;
/// The interval at which a demand is repeated until the chain shows it.
const REPEAT_US: u64 = 500_000;

/// The requests that wait for a restore, and the restore's own writes in flight.
#[derive(Clone, Debug, Default)]
pub(super) struct FillGate {
    /// In the order of their arrival.
    waiting: Vec<Arrival>,
    /// The ID and the range of each write of the restore that has passed and not completed.
    fills: Vec<(u64, Range<u64>)>,
    /// The ranges that were reported as wanted, each with the time of its report.
    demands: Vec<(Range<u64>, u64)>,
    /// Whether something has happened that may let a waiting request pass.
    is_outdated: bool,
}

/// A request of a client or of the restore.
#[derive(Clone, Debug)]
pub(super) struct Arrival {
    pub(super) op_id: u64,
    pub(super) op: ClientOp,
    /// The attempt of the restore that has sent it; `None` for a client.
    pub(super) attempt: Option<u64>,
    pub(super) arrived_us: u64,
}

enum Decision {
    Pass,
    Wait,
    Fail(ClientError),
}

impl FillGate {
    /// Returns whether every request of a client passes at once, as it does in an ordinary volume.
    #[inline]
    pub(super) fn is_open(&self, cx: &Context) -> bool {
        cx.layers.chain().fill.is_none() && self.is_empty()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.fills.is_empty()
    }

    /// Returns the number of requests that wait.
    pub(super) fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn oldest_arrived_us(&self) -> Option<u64> {
        self.waiting.first().map(|request| request.arrived_us)
    }

    /// Makes the gate decide about the waiting requests again, because the chain or the grant has changed.
    pub(super) fn reconsider(&mut self) {
        self.is_outdated = true;
    }

    /// Fails a request whose sender is gone, if it waits here.
    pub(super) fn abandon(&mut self, op_id: u64, env: &mut Env) {
        if let Some(at) = self.waiting.iter().position(|request| request.op_id == op_id) {
            self.waiting.remove(at);
            self.is_outdated = true;
            env.refuse(op_id, ClientError::Interrupted);
        }
    }

    pub(super) fn fail_all(&mut self, error: ClientError, env: &mut Env) {
        for request in std::mem::take(self).waiting {
            env.refuse(request.op_id, error);
        }
    }

    /// Returns the request if it may pass. Otherwise the gate keeps it or answers it.
    fn check(&mut self, mut request: Arrival, cx: &mut Context) -> Option<Arrival> {
        let decision = match request.attempt {
            Some(attempt) => self.decide_fill(attempt, &request.op, cx),
            None if request.op.range().end > cx.size_bytes => Decision::Pass,
            None if request.op.kind() == OpKind::Status => {
                return narrow_status(&mut request, cx).then_some(request);
            }
            None => self.decide_client(&request.op, cx),
        };
        match decision {
            Decision::Pass => {
                if request.attempt.is_some() && request.op.is_write() {
                    self.fills.push((request.op_id, request.op.range()));
                }
                return Some(request);
            }
            Decision::Wait => self.waiting.push(request),
            Decision::Fail(error) => cx.env.refuse(request.op_id, error),
        }
        None
    }

    /// Decides about a request of a client (rules P1 and P4).
    fn decide_client(&self, op: &ClientOp, cx: &Context) -> Decision {
        let range = op.range();
        if let Some(order) = &cx.layers.chain().fill {
            if let Some(damaged) = first_overlap(&order.damaged, &range) {
                return Decision::Fail(ClientError::BadBlock { offset: damaged.start });
            }
            let is_missing = first_overlap(&order.missing, &range).is_some();
            mutant!(MissingRangeRead => let is_missing = is_missing && op.is_write());
            mutant!(MissingRangeWritten => let is_missing = is_missing && !op.is_write());
            if is_missing {
                return Decision::Wait;
            }
        }
        let mut clients = self.waiting.iter().filter(|earlier| earlier.attempt.is_none());
        let is_behind = clients.any(|earlier| must_follow(op, &earlier.op));
        mutant!(WaitingRequestOvertaken => let is_behind = false);
        if is_behind || self.is_being_filled(&range) { Decision::Wait } else { Decision::Pass }
    }

    /// Decides about a request of the restore (rules P2 and P4).
    fn decide_fill(&self, attempt: u64, op: &ClientOp, cx: &Context) -> Decision {
        // Until its grant, a head may have a chain from before an earlier head's clients wrote.
        let is_current = cx.grant.is_granted();
        mutant!(FillBeforeGrant => let is_current = true);
        if !is_current {
            return Decision::Wait;
        }
        let Some(order) = &cx.layers.chain().fill else {
            return Decision::Fail(ClientError::Fenced);
        };
        let range = op.range();
        let is_newest = order.attempt == Some(attempt);
        mutant!(SupersededFillAccepted => let is_newest = true);
        let is_missing = first_overlap(&order.missing, &range).as_ref() == Some(&range);
        mutant!(PresentRangeFilled => let is_missing = true);
        if !is_newest || (op.is_write() && !is_missing) {
            Decision::Fail(ClientError::Fenced)
        } else if self.is_being_filled(&range) {
            Decision::Wait
        } else {
            Decision::Pass
        }
    }

    /// Returns whether a write of the restore to these bytes is in flight. The range locks do not order
    /// it, because a large discard takes them only after it has listed the extents.
    fn is_being_filled(&self, range: &Range<u64>) -> bool {
        mutant!(FillOvertaken => return false);
        self.fills.iter().any(|(_, fill)| overlap(fill, range))
    }

    /// Forgets the writes of the restore that `commands` complete.
    fn note_completions(&mut self, commands: &[HeadCommand]) {
        for command in commands {
            if let HeadCommand::Complete { op_id, .. } = command
                && let Some(at) = self.fills.iter().position(|(id, _)| id == op_id)
            {
                self.fills.swap_remove(at);
                self.is_outdated = true;
            }
        }
    }

    /// Reports the missing ranges for which the oldest requests wait, unless the chain shows them as wanted.
    fn report_demands(&mut self, cx: &mut Context) {
        let now_us = cx.env.now_us;
        let Some(order) = cx.layers.chain().fill.as_deref() else { return };
        if !cx.grant.is_granted() {
            return;
        }
        self.demands.retain(|(range, at_us)| {
            now_us < at_us + REPEAT_US
                && !order.wanted.contains(range)
                && first_overlap(&order.missing, range).is_some()
        });
        let known = self.demands.len();
        for request in self.waiting.iter().filter(|request| request.attempt.is_none()) {
            if self.demands.len() + order.wanted.len() >= DEMANDS_MAX {
                break;
            }
            let Some(demand) = demand_of(&request.op, order) else { continue };
            let mut asked = order.wanted.iter().chain(self.demands.iter().map(|(range, _)| range));
            if !asked.any(|range| range.contains(&demand.start)) {
                self.demands.push((demand, now_us));
            }
        }
        for (range, _) in &self.demands[known..] {
            let length = range.end - range.start;
            cx.report_chain(ChainReport::Wanted { offset: range.start, length });
        }
    }
}

impl Head {
    /// Passes a request through the gate, and starts it if it may pass.
    pub(super) fn pass_gate(&mut self, request: Arrival) {
        let Some(Arrival { op_id, op, attempt, .. }) = self.gate.check(request, &mut self.cx)
        else {
            return;
        };
        // The volume's limits apply to its clients, and not to the restore.
        if attempt.is_some() { self.admit(op_id, op, 0) } else { self.limit(op_id, op) }
    }

    /// Takes a request of the restore. A closing head takes it only for the sake of the waiting clients.
    pub(super) fn on_fill(&mut self, op_id: u64, attempt: u64, op: ClientOp) {
        if self.phase == HeadPhase::Closing && self.gate.waiting_count() == 0 {
            return self.cx.env.refuse(op_id, ClientError::Fenced);
        }
        let arrived_us = self.cx.env.now_us;
        self.pass_gate(Arrival { op_id, op, attempt: Some(attempt), arrived_us });
    }

    /// Starts the waiting requests that may pass now, and reports what the others wait for.
    pub(super) fn advance_gate(&mut self) {
        loop {
            self.gate.note_completions(&self.cx.env.commands);
            if !std::mem::take(&mut self.gate.is_outdated) || self.gate.waiting.is_empty() {
                break;
            }
            for request in std::mem::take(&mut self.gate.waiting) {
                self.pass_gate(request);
            }
            self.release_throttled();
            self.run_ready_work();
        }
        self.gate.report_demands(&mut self.cx);
    }
}

/// Keeps a block status from showing a missing range as a hole (rule P3). It answers a query that begins in
/// such a range, and shortens any other to the bytes before the next. Returns whether the query remains.
fn narrow_status(request: &mut Arrival, cx: &mut Context) -> bool {
    mutant!(MissingRangeIsHole => return true);
    let range = request.op.range();
    let order = cx.layers.chain().fill.as_deref();
    let Some(missing) = order.and_then(|order| first_overlap(&order.missing, &range)) else {
        return true;
    };
    if missing.start == range.start {
        let segment = Segment::Allocated((missing.end - missing.start) as usize);
        let result = Ok(ClientReply::Read(vec![segment]));
        let trace = OpTrace { arrived_us: cx.env.now_us, ..OpTrace::default() };
        cx.env.emit(HeadCommand::Complete { op_id: request.op_id, result, trace });
        return false;
    }
    if let ClientOp::Allocation { len, .. } | ClientOp::Changes { len, .. } = &mut request.op {
        *len = missing.start - range.start;
    }
    true
}

/// Returns the range that the restore should fetch next for `op`, if that needs any.
fn demand_of(op: &ClientOp, order: &FillOrder) -> Option<Range<u64>> {
    let needed = first_overlap(&order.missing, &op.range())?;
    let start = needed.start - needed.start % DEMAND_ALIGNMENT_BYTES;
    let end = needed.end.next_multiple_of(DEMAND_ALIGNMENT_BYTES).min(start + DEMAND_BYTES_MAX);
    let around = order.missing.iter().find(|range| range.contains(&needed.start))?;
    Some(start.max(around.start)..end.min(around.end))
}

/// Returns whether `op` may not overtake a request that has arrived before it.
fn must_follow(op: &ClientOp, earlier: &ClientOp) -> bool {
    match op {
        ClientOp::Flush => earlier.is_write(),
        _ => (op.is_write() || earlier.is_write()) && overlap(&op.range(), &earlier.range()),
    }
}

fn overlap(one: &Range<u64>, other: &Range<u64>) -> bool {
    one.start.max(other.start) < one.end.min(other.end)
}

/// Returns the first piece of `range` that lies within one of the ascending `ranges`.
fn first_overlap(ranges: &[Range<u64>], range: &Range<u64>) -> Option<Range<u64>> {
    let next = ranges.get(ranges.partition_point(|one| one.end <= range.start))?;
    overlap(next, range).then(|| next.start.max(range.start)..next.end.min(range.end))
}
