//! A linearizability checker for one read/write register. It uses the search of Wing and Gong with
//! Lowe's memoization of failed states. Callers keep one [`Register`] per sector or block.
//!
//! A loss of data is one more operation, at which the register may fall back to an older value.

use std::collections::{BTreeSet, HashSet};

use shoal_types::HeadEpoch;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Write(u64),
    Read(u64),
    /// The register keeps its value, or takes one of those that are listed under this index.
    FallBack(usize),
}

#[derive(Clone, Copy, Debug)]
struct Op {
    start: u64,
    /// `u64::MAX` if the outcome is unknown: the operation may take effect at any later time, or
    /// never.
    end: u64,
    action: Action,
    /// The number of cluster recoveries that preceded the head which served it.
    recoveries: u32,
}

/// The history of one register, whose initial value is 0 unless it is given.
#[derive(Clone, Debug, Default)]
pub struct Register {
    ops: Vec<Op>,
    /// Writes that must not have taken effect, unless a cluster recovery chose stale replicas.
    refused: Vec<Refused>,
    /// The values of each [`Action::FallBack`].
    fallbacks: Vec<BTreeSet<u64>>,
}

#[derive(Clone, Copy, Debug)]
struct Refused {
    start: u64,
    value: u64,
    by: HeadEpoch,
}

impl Register {
    /// Returns a register that holds `value` before any operation.
    pub fn starting_with(value: u64) -> Self {
        let mut register = Self::default();
        register.add(0, Some(0), Action::Write(value));
        register
    }

    /// Records an operation. Times are logical, and `end` is `None` if the outcome is unknown.
    pub fn add(&mut self, start: u64, end: Option<u64>, action: Action) {
        self.add_after(u32::MAX, start, end, action);
    }

    /// Like [`Self::add`], for a head that was granted after this many cluster recoveries.
    pub fn add_after(&mut self, recoveries: u32, start: u64, end: Option<u64>, action: Action) {
        self.ops.push(Op { start, end: end.unwrap_or(u64::MAX), action, recoveries });
    }

    /// Lets the register take one of `values` once, between `start` and `end`.
    pub fn add_fallback(&mut self, start: u64, end: Option<u64>, values: BTreeSet<u64>) {
        self.add(start, end, Action::FallBack(self.fallbacks.len()));
        self.fallbacks.push(values);
    }

    /// Ignores the replies since `time` of the heads from before the `recovery`th cluster recovery.
    /// Their reads are dropped, and their writes have an unknown outcome.
    pub fn ignore_old_heads(&mut self, recovery: u32, time: u64) {
        for op in self.ops.iter_mut().filter(|op| op.recoveries < recovery && op.end >= time) {
            op.end = u64::MAX;
        }
    }

    /// Returns the values that a replica may have held at some time from `since` to `until`. A value
    /// that had certainly been overwritten by `since` is not among them, even if it is the initial 0.
    pub fn held_between(&self, since: u64, until: u64) -> BTreeSet<u64> {
        let is_settled = |op: &&Op| matches!(op.action, Action::Write(_)) && op.end < since;
        let overwritten_at = self.ops.iter().filter(is_settled).map(|op| op.start).max();
        let mut values = BTreeSet::new();
        if overwritten_at.is_none() {
            values.insert(0);
        }
        for op in self.ops.iter().filter(|op| op.start <= until && Some(op.end) >= overwritten_at) {
            match op.action {
                Action::Write(value) => _ = values.insert(value),
                Action::FallBack(index) => values.extend(&self.fallbacks[index]),
                Action::Read(_) => {}
            }
        }
        // A replica may have left before a refused write was undone.
        values.extend(self.refused.iter().filter(|one| one.start <= until).map(|one| one.value));
        values
    }

    /// Records a write that the head of epoch `by` must not have applied.
    pub fn refuse(&mut self, start: u64, value: u64, by: HeadEpoch) {
        self.refused.push(Refused { start, value, by });
    }

    /// Returns a copy in which the refused writes of the selected heads have an unknown outcome.
    pub fn with_refused(&self, selects: impl Fn(HeadEpoch) -> bool) -> Self {
        let mut register = self.clone();
        for Refused { start, value, .. } in
            self.refused.iter().filter(|refused| selects(refused.by))
        {
            register.add(*start, None, Action::Write(*value));
        }
        register
    }

    /// Requires each write with an unknown outcome to take effect before `deadline_of(value)` or
    /// never, if there is such a deadline. The values of these writes must be unique.
    pub fn limit(&mut self, deadline_of: impl Fn(u64) -> Option<u64>) {
        let all = self.ops.clone();
        self.ops.retain_mut(|op| {
            let (Action::Write(value), u64::MAX) = (op.action, op.end) else { return true };
            let Some(deadline) = deadline_of(value) else { return true };
            op.end = deadline;
            op.start < deadline && all.iter().any(|other| other.action == Action::Read(value))
        });
    }

    /// Formats the history for a failure message, one line per operation.
    pub fn lines(&self) -> Vec<String> {
        let end = |op: &Op| match op.end {
            u64::MAX => "?".to_owned(),
            end => end.to_string(),
        };
        let action = |op: &Op| match op.action {
            Action::FallBack(index) => format!("FallBack({:?})", self.fallbacks[index]),
            action => format!("{action:?}"),
        };
        self.ops.iter().map(|op| format!("{}..{} {}", op.start, end(op), action(op))).collect()
    }
}

/// Returns whether some sequential order of the operations respects real time and explains all
/// reads.
pub fn is_linearizable(register: &Register) -> bool {
    let mut ops = register.ops.clone();
    let read = |value: u64| ops.iter().any(|o| o.action == Action::Read(value));
    // A write with an unknown outcome can be omitted if no read returned its value.
    let seen: Vec<bool> = ops
        .iter()
        .map(|op| match op.action {
            Action::Write(value) => op.end != u64::MAX || read(value),
            Action::Read(_) => op.end != u64::MAX,
            Action::FallBack(_) => true,
        })
        .collect();
    let were_read = |values: &BTreeSet<u64>| values.iter().copied().filter(|v| read(*v)).collect();
    let fallbacks = register.fallbacks.iter().map(were_read).collect();
    let mut keep = seen.iter();
    ops.retain(|_| *keep.next().expect("one flag per operation"));
    ops.sort_by_key(|op| op.start);
    Search { taken: vec![0; ops.len().div_ceil(64)], ops, fallbacks, dead_ends: HashSet::new() }
        .run()
}

struct Search {
    ops: Vec<Op>,
    fallbacks: Vec<Vec<u64>>,
    taken: Vec<u64>,
    dead_ends: HashSet<(usize, Vec<u64>, u64)>,
}

/// One node of the search. Its operations are undone when it proves to be a dead end.
struct Frame {
    /// All operations before this index are linearized.
    from: usize,
    value: u64,
    /// The write that led to this node.
    by: Option<usize>,
    /// Reads of the current value. Linearizing them immediately never excludes a solution.
    reads: Vec<usize>,
    /// The writes and fallbacks that may come next, each with the value that it leaves.
    writes: Vec<(usize, u64)>,
    next: usize,
}

impl Search {
    fn is_taken(&self, i: usize) -> bool {
        self.taken[i / 64] & (1 << (i % 64)) != 0
    }

    fn flip(&mut self, i: usize) {
        self.taken[i / 64] ^= 1 << (i % 64);
    }

    /// Uses an explicit stack, because the depth of the search can reach the length of the history.
    fn run(&mut self) -> bool {
        let Some(first) = self.enter(None, 0, 0) else { return true };
        let mut stack = vec![first];
        while let Some(top) = stack.last_mut() {
            let Some((write, value)) = top.writes.get(top.next).copied() else {
                let frame = stack.pop().expect("the stack is not empty");
                self.dead_ends.insert(self.key(&frame));
                self.undo(&frame);
                continue;
            };
            top.next += 1;
            let from = top.from;
            self.flip(write);
            let Some(frame) = self.enter(Some(write), from, value) else { return true };
            if self.dead_ends.contains(&self.key(&frame)) {
                self.undo(&frame);
            } else {
                stack.push(frame);
            }
        }
        false
    }

    /// Returns the node after the write `by`, or `None` if all completed operations are linearized.
    fn enter(&mut self, by: Option<usize>, from: usize, value: u64) -> Option<Frame> {
        let mut from = from;
        let mut reads = Vec::new();
        loop {
            while from < self.ops.len() && self.is_taken(from) {
                from += 1;
            }
            let next = self.candidates(from)?;
            let now = next.iter().copied().find(|i| self.ops[*i].action == Action::Read(value));
            let Some(read) = now else {
                let writes = self.writes_among(&next, value);
                return Some(Frame { from, value, by, reads, writes, next: 0 });
            };
            self.flip(read);
            reads.push(read);
        }
    }

    /// Returns the writes to try next. Of several unknown writes of one value only the first is
    /// tried, because the others remain available later. Otherwise many unknown writes of zeros
    /// would be tried in every order.
    fn writes_among(&self, next: &[usize], current: u64) -> Vec<(usize, u64)> {
        let mut writes: Vec<(usize, u64)> = Vec::new();
        for i in next.iter().copied() {
            let op = self.ops[i];
            let is_equivalent = |(j, _): &(usize, u64)| {
                self.ops[*j].end == u64::MAX && self.ops[*j].action == op.action
            };
            match op.action {
                Action::Write(_) if op.end == u64::MAX && writes.iter().any(is_equivalent) => {}
                Action::Write(value) => writes.push((i, value)),
                Action::FallBack(index) => {
                    let values = self.fallbacks[index].iter().chain([&current]);
                    writes.extend(values.map(|value| (i, *value)));
                }
                Action::Read(_) => {}
            }
        }
        writes
    }

    /// Returns the operations that may come next: those that started before the earliest remaining
    /// one ended. Returns `None` if no completed operation remains.
    fn candidates(&self, from: usize) -> Option<Vec<usize>> {
        let mut deadline = u64::MAX;
        let mut next = Vec::new();
        for i in (from..self.ops.len()).filter(|i| !self.is_taken(*i)) {
            if self.ops[i].start > deadline {
                break;
            }
            deadline = deadline.min(self.ops[i].end);
            next.push(i);
        }
        next.retain(|i| self.ops[*i].start <= deadline);
        (deadline != u64::MAX).then_some(next)
    }

    fn key(&self, frame: &Frame) -> (usize, Vec<u64>, u64) {
        (frame.from, self.taken[(frame.from / 64).min(self.taken.len())..].to_vec(), frame.value)
    }

    fn undo(&mut self, frame: &Frame) {
        for i in frame.reads.iter().chain(&frame.by) {
            self.flip(*i);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn register(ops: &[(u64, Option<u64>, Action)]) -> Register {
        let mut register = Register::default();
        ops.iter().for_each(|(start, end, action)| register.add(*start, *end, *action));
        register
    }

    #[test]
    fn detects_a_stale_read() {
        use Action::{Read, Write};
        let stale = [(1, Some(2), Write(7)), (3, Some(4), Read(7)), (5, Some(9), Read(0))];
        assert!(!is_linearizable(&register(&[(1, Some(2), Write(7)), (3, Some(4), Read(0))])));
        assert!(!is_linearizable(&register(&stale)));
        let concurrent = [(1, Some(5), Write(7)), (3, Some(4), Read(7)), (2, Some(9), Read(0))];
        assert!(is_linearizable(&register(&concurrent)));
    }

    #[test]
    fn an_unknown_write_stays_once_it_was_read() {
        use Action::{Read, Write};
        let lost = [(1, None, Write(7)), (2, Some(3), Read(7)), (4, Some(5), Read(0))];
        assert!(!is_linearizable(&register(&lost)));
        let late = [(1, None, Write(7)), (2, Some(3), Read(0)), (4, Some(5), Read(7))];
        assert!(is_linearizable(&register(&late)));
        let twice = [
            (1, Some(2), Write(7)),
            (3, Some(4), Write(8)),
            (5, Some(6), Read(8)),
            (7, Some(8), Read(7)),
        ];
        assert!(!is_linearizable(&register(&twice)));
    }

    #[test]
    fn detects_a_violation_at_the_end_of_a_long_history() {
        let mut register = Register::default();
        for i in 1..30_000 {
            register.add(4 * i, Some(4 * i + 1), Action::Write(i));
            register.add(4 * i + 2, Some(4 * i + 3), Action::Read(i));
        }
        assert!(is_linearizable(&register));
        register.add(200_000, Some(200_001), Action::Read(5));
        assert!(!is_linearizable(&register));
    }

    /// This would take exponential time if the search distinguished unknown writes of equal values.
    #[test]
    fn detects_a_violation_after_many_unknown_zero_writes() {
        let mut register = Register::default();
        for i in 1..80 {
            register.add(10 * i, None, Action::Write(0));
            register.add(10 * i + 1, None, Action::Write(0));
            register.add(10 * i + 2, Some(10 * i + 3), Action::Write(i));
            register.add(10 * i + 4, Some(10 * i + 5), Action::Read(0));
        }
        assert!(is_linearizable(&register));
        register.add(2_000, Some(2_001), Action::Read(5));
        assert!(!is_linearizable(&register));
    }

    /// Returns whether these operations may follow the writes of 1, 2 and 3, and a recovery from a
    /// replica that left after the write of 2.
    fn may_follow_a_loss(later: &[Action]) -> bool {
        let mut register = Register::default();
        (1..=3).for_each(|i| register.add(10 * i, Some(10 * i + 1), Action::Write(i)));
        register.add_fallback(40, Some(50), register.held_between(25, 40));
        (6..).zip(later).for_each(|(i, action)| register.add(10 * i, Some(10 * i + 1), *action));
        is_linearizable(&register)
    }

    #[test]
    fn a_loss_returns_at_most_to_what_the_stale_replica_held() {
        use Action::Read;
        assert!(may_follow_a_loss(&[Read(3)]) && may_follow_a_loss(&[Read(2)]));
        assert!(!may_follow_a_loss(&[Read(1)]) && !may_follow_a_loss(&[Read(0)]));
    }

    #[test]
    fn everything_after_a_loss_is_linearizable() {
        use Action::{Read, Write};
        assert!(may_follow_a_loss(&[Read(2), Write(4), Read(4)]));
        assert!(!may_follow_a_loss(&[Read(3), Read(2)]) && !may_follow_a_loss(&[Read(2), Read(3)]));
        assert!(!may_follow_a_loss(&[Write(4), Read(2)]));
    }

    #[test]
    fn zero_may_be_written_again() {
        use Action::{Read, Write};
        let ops = [(1, Some(2), Write(7)), (3, Some(4), Write(0)), (5, Some(6), Read(0))];
        assert!(is_linearizable(&register(&ops)));
        let ops = [(1, Some(2), Write(7)), (3, None, Write(0)), (5, Some(6), Read(0))];
        assert!(is_linearizable(&register(&ops)));
    }
}
