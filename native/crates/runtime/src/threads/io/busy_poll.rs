//! Decides when an I/O thread polls instead of sleeping.
//!
//! Waking an idle core takes about as long as a read from a fast disk. After it has started or answered
//! a direct read, the thread therefore polls briefly for the completion or the client's next request.
//! If polls keep expiring, because the disk or the client is slower than that, it backs off.

use std::time::Duration;

/// The most opportunities that are skipped after an unsuccessful poll.
const BACKOFF_MAX: u32 = 64;

/// The polling state of one thread.
pub struct BusyPoll {
    window: Duration,
    /// Whether this event-loop iteration has handled a direct read.
    is_wanted: bool,
    /// The number of opportunities to skip after the next unsuccessful poll, and before the next poll.
    backoff: u32,
    skips: u32,
}

impl BusyPoll {
    /// `window` is the longest time of one poll; zero disables polling.
    pub fn new(window: Duration) -> Self {
        Self { window, is_wanted: false, backoff: 0, skips: 0 }
    }

    /// Records that a direct read has started or ended.
    pub fn on_direct_read(&mut self) {
        self.is_wanted = true;
    }

    /// Calls `poll` with the window if the thread should poll now. It returns whether work arrived.
    pub fn run(&mut self, poll: impl FnOnce(Duration) -> bool) {
        if !std::mem::take(&mut self.is_wanted) || self.window.is_zero() {
            return;
        }
        if self.skips > 0 {
            self.skips -= 1;
        } else if poll(self.window) {
            self.backoff /= 2;
        } else {
            self.skips = self.backoff;
            self.backoff = (self.backoff * 2 + 2).min(BACKOFF_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of unsuccessful and of successful polls in 1,000 iterations with a read.
    fn count_polls(busy: &mut BusyPoll, succeeds: impl Fn(u32) -> bool) -> [u32; 2] {
        let mut counts = [0; 2];
        for iteration in 0..1_000 {
            busy.on_direct_read();
            busy.run(|_| {
                counts[usize::from(succeeds(iteration))] += 1;
                succeeds(iteration)
            });
        }
        counts
    }

    #[test]
    fn backs_off_while_polls_expire_and_resumes_when_they_succeed() {
        let mut busy = BusyPoll::new(Duration::from_micros(50));
        assert_eq!(count_polls(&mut busy, |iteration| iteration % 100 != 0), [10, 990]);
        assert!(count_polls(&mut busy, |_| false)[0] < 25);
        assert!(count_polls(&mut busy, |iteration| iteration % 2 == 0)[0] < 50, "a slow disk");
        assert!(count_polls(&mut busy, |_| true)[1] >= 1_000 - BACKOFF_MAX);
    }

    #[test]
    fn polls_only_after_a_direct_read_and_if_enabled() {
        BusyPoll::new(Duration::from_micros(50)).run(|_| panic!("an idle thread polled"));
        assert_eq!(count_polls(&mut BusyPoll::new(Duration::ZERO), |_| true), [0, 0]);
    }
}
