//! Applies the memory budget to the requests that another peer's forwarder sends to a local head
//! (`docs/internals/request-memory.md`). [`SharedVolumes`](super::shared::SharedVolumes) has one
//! [`ForwardedRequests`] for each such connection.
//!
//! A read waits here for room. A write has arrived with its data, so it is only counted. The connection
//! is never paused, because the confirmations that release locks travel on it too.

use std::collections::{HashMap, VecDeque};

use shoal_budget::{RequestBudget, Share};
use shoal_engine::client::ClientOp;
use shoal_engine::shared::{FromHead, REQUEST_BYTES_MAX, ToHead, WINDOW_REQUESTS, Work};

/// The size up to which a forwarded request does not count against the memory budget, and is never
/// delayed by it. That includes every request with priority.
const SMALL_BYTES_MAX: u64 = 16 << 10;
/// The silence after which a connection may deliver the writes of clients that have died long ago, because
/// one of its ends was paused (rule B11 of `docs/internals/shared-volumes.md`).
const SILENCE_US_MAX: u64 = 10_000_000;

/// A forwarded read or write that is large enough to count against the memory budget.
#[derive(Clone, Copy)]
struct Transfer {
    bytes: u64,
    is_write: bool,
}

/// The large requests of one connection that have no answer yet.
pub struct ForwardedRequests {
    reads: Share,
    writes: Share,
    /// The requests that have been passed on towards the head, by number.
    started: HashMap<u64, Transfer>,
    /// The reads that wait for room, with their numbers.
    waiting: VecDeque<(u64, ToHead)>,
    /// When the last timely message arrived.
    heard_us: u64,
}

impl ForwardedRequests {
    pub fn new(budget: &RequestBudget, now_us: u64) -> Self {
        let reads = budget.share();
        let writes = budget.share();
        Self { reads, writes, started: HashMap::new(), waiting: VecDeque::new(), heard_us: now_us }
    }

    /// Notes the arrival of a message, and returns whether it may be used. Otherwise no later one may either,
    /// and the connection must be closed. The forwarder then resends the writes whose senders still exist.
    pub fn is_timely(&mut self, now_us: u64) -> bool {
        let is_timely = now_us < self.heard_us + SILENCE_US_MAX;
        if is_timely {
            self.heard_us = now_us;
        }
        is_timely
    }

    /// Returns a message that has arrived, unless it has to wait for [`Self::next_ready`].
    pub fn on_message(&mut self, message: ToHead) -> Option<ToHead> {
        if let ToHead::Cancel { number } = message {
            self.waiting.retain(|(waiting, _)| *waiting != number);
        }
        let Some((number, transfer)) = transfer_of(&message) else { return Some(message) };
        // Only a faulty forwarder exceeds its window, and the admission rejects that one.
        if self.started.len() + self.waiting.len() >= WINDOW_REQUESTS {
            return Some(message);
        }
        let may_read = self.waiting.is_empty() && self.reads.has_room();
        if transfer.is_write || may_read {
            self.start(number, transfer);
            return Some(message);
        }
        self.waiting.push_back((number, message));
        None
    }

    /// Releases the memory of the request that `answer` ends.
    pub fn on_answer(&mut self, answer: &FromHead) {
        if let FromHead::Answer { number, .. } | FromHead::Verdict { number, .. } = answer {
            self.finish(*number);
        }
    }

    /// Returns the oldest waiting read, if there is room for it.
    pub fn next_ready(&mut self) -> Option<ToHead> {
        if self.waiting.is_empty() || !self.reads.has_room() {
            return None;
        }
        let (_, message) = self.waiting.pop_front()?;
        let (number, transfer) = transfer_of(&message).expect("only a large read waits");
        self.start(number, transfer);
        Some(message)
    }

    fn start(&mut self, number: u64, transfer: Transfer) {
        // A request that is resent has one answer.
        self.finish(number);
        self.started.insert(number, transfer);
        self.share_of(transfer).add(transfer.bytes);
    }

    fn finish(&mut self, number: u64) {
        if let Some(transfer) = self.started.remove(&number) {
            self.share_of(transfer).release(transfer.bytes);
        }
    }

    fn share_of(&mut self, transfer: Transfer) -> &mut Share {
        if transfer.is_write { &mut self.writes } else { &mut self.reads }
    }
}

/// Returns the number and the size of a large read or write. The admission rejects an oversized one.
fn transfer_of(message: &ToHead) -> Option<(u64, Transfer)> {
    let (number, op): (u64, &ClientOp) = match message {
        ToHead::Request { number, op }
        | ToHead::Repeated { number, op, .. }
        | ToHead::Guarded { number, work: Work::Io(op), .. } => (*number, op),
        _ => return None,
    };
    let bytes = op.data_bytes();
    let is_counted = bytes > SMALL_BYTES_MAX && bytes <= REQUEST_BYTES_MAX;
    is_counted.then(|| (number, Transfer { bytes, is_write: op.is_write() }))
}

#[cfg(test)]
mod tests {
    use shoal_engine::client::ClientReply;
    use shoal_engine::shared::Verdict;

    use super::*;

    const LARGE: u32 = 64 << 10;

    fn read(number: u64, len: u32) -> ToHead {
        ToHead::Request { number, op: ClientOp::Read { offset: 0, len } }
    }

    fn answer(number: u64) -> FromHead {
        FromHead::Answer { number, result: Ok(ClientReply::Written), is_urgent: false }
    }

    #[test]
    fn large_reads_take_turns_while_everything_else_passes() {
        let budget = RequestBudget::new(0, 1);
        let mut requests = ForwardedRequests::new(&budget, 0);
        let passed = [1, 2, 3, 4].map(|number| requests.on_message(read(number, LARGE)).is_some());
        assert_eq!(passed, [true, false, false, false]);
        let data = vec![0; LARGE as usize].into();
        for message in [
            read(5, 4096),
            ToHead::Request { number: 6, op: ClientOp::Write { offset: 0, data } },
            ToHead::Confirm { numbers: vec![0] },
            ToHead::Cancel { number: 2 },
        ] {
            assert_eq!(requests.on_message(message.clone()), Some(message));
        }
        assert_eq!(budget.used_bytes(), 2 * u64::from(LARGE - 1), "the write counts too");

        let verdict = Verdict::Cancelled;
        requests.on_answer(&FromHead::Verdict { number: 2, verdict, stamp: 0, is_urgent: false });
        assert_eq!(requests.next_ready(), None);
        for (answered, next) in [(1, Some(3)), (3, Some(4)), (4, None), (6, None)] {
            requests.on_answer(&answer(answered));
            assert_eq!(requests.next_ready(), next.map(|number| read(number, LARGE)));
            assert_eq!(requests.next_ready(), None);
        }
        assert_eq!(budget.used_bytes(), 0);
    }

    #[test]
    fn nothing_is_trusted_after_a_long_silence() {
        let mut requests = ForwardedRequests::new(&RequestBudget::new(0, 1), 0);
        let step_us = SILENCE_US_MAX - 1;
        let arrivals_us = [step_us, 2 * step_us, 3 * step_us + 1, 3 * step_us + 2];
        assert_eq!(arrivals_us.map(|at_us| requests.is_timely(at_us)), [true, true, false, false]);
    }

    #[test]
    fn a_forwarder_beyond_its_window_cannot_grow_the_queue() {
        let mut requests = ForwardedRequests::new(&RequestBudget::new(0, 1), 0);
        for number in 0..4 * WINDOW_REQUESTS as u64 {
            requests.on_message(read(number, LARGE));
        }
        assert_eq!(requests.waiting.len(), WINDOW_REQUESTS - 1);
    }
}
