//! Measures how long an I/O thread's own work delays the requests of its heads, so that those do not
//! mistake it for the latency of a disk.
//!
//! A request bears the time at which its iteration began, but leaves at the end. Its reply is noticed only
//! after the iteration in which it has arrived. The work of two iterations therefore delays a read.

/// An iteration with fewer requests is short, and is not worth reading the clock.
const REQUESTS_MIN: usize = 4;

/// The durations of a thread's latest event-loop iterations, without its sleep.
#[derive(Default)]
pub struct OwnDelay {
    /// The requests that have started or ended in the current iteration.
    requests: usize,
    latest_us: [u64; 2],
}

impl OwnDelay {
    pub fn note_requests(&mut self, count: usize) {
        self.requests += count;
    }

    /// Ends the iteration that began at `start_us`.
    pub fn end_iteration(&mut self, start_us: u64, now_us: impl FnOnce() -> u64) {
        let is_long = std::mem::take(&mut self.requests) >= REQUESTS_MIN;
        self.latest_us = [if is_long { now_us() - start_us } else { 0 }, self.latest_us[0]];
    }

    /// Returns the delay of the replies that are noticed now, in microseconds.
    pub fn us(&self) -> u64 {
        self.latest_us[0] + self.latest_us[1]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_is_the_work_of_the_last_two_iterations() {
        let mut delay = OwnDelay::default();
        for (start_us, end_us, expected_us) in
            [(0, 900, 900), (5_000, 5_700, 1_600), (6_000, 6_100, 800)]
        {
            delay.note_requests(REQUESTS_MIN);
            delay.end_iteration(start_us, || end_us);
            assert_eq!(delay.us(), expected_us);
        }
        for expected_us in [100, 0] {
            delay.note_requests(2);
            delay.end_iteration(7_000, || panic!("a lone request reads no clock"));
            assert_eq!(delay.us(), expected_us);
        }
    }
}
