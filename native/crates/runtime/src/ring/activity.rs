//! Decides whether a thread's sleep may count as I/O wait. Each [`Reactor`](super::Reactor) owns
//! one [`Activity`], and reports the outcome of every sleep to it.
//!
//! Linux accounts a sleep in `io_uring_enter` as I/O wait whenever the thread has a request in
//! flight, even a receive on a silent socket. A busy thread benefits, because cpufreq raises the
//! clock for such threads. For an idle thread it only triggers iowait and I/O pressure alarms.

use std::time::Duration;

/// A thread that receives no completion for this long is idle.
const IDLE_AFTER: Duration = Duration::from_millis(10);
/// A thread is busy after this many completed waits without such a gap. The short bursts of an idle
/// peer, such as a round of pings, stay below it.
const BUSY_AFTER_WAITS: u32 = 32;

/// The recent activity of one thread. A new thread is idle.
#[derive(Debug, Default)]
pub(super) struct Activity {
    /// The waits that ended with a completion since the last gap of `IDLE_AFTER`.
    streak: u32,
    /// The time slept since the last completion.
    silence: Duration,
}

impl Activity {
    /// Returns for how long the next sleep may count as I/O wait; `None` if the thread is idle.
    pub(super) fn busy_limit(&self) -> Option<Duration> {
        (self.streak >= BUSY_AFTER_WAITS).then(|| IDLE_AFTER - self.silence)
    }

    /// Records time that the thread spent asleep.
    pub(super) fn record_sleep(&mut self, slept: Duration) {
        self.silence += slept;
        if self.silence >= IDLE_AFTER {
            *self = Self::default();
        }
    }

    /// Records that a wait ended with a completion.
    pub(super) fn record_completion(&mut self) {
        self.streak = self.streak.saturating_add(1);
        self.silence = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn complete(activity: &mut Activity, waits: u32, each: Duration) {
        for _ in 0..waits {
            activity.record_sleep(each);
            activity.record_completion();
        }
    }

    #[test]
    fn periodic_bursts_never_make_a_thread_busy() {
        let mut activity = Activity::default();
        for _ in 0..100 {
            complete(&mut activity, 1, 100 * MS);
            complete(&mut activity, 20, Duration::ZERO);
            assert_eq!(activity.busy_limit(), None);
        }
    }

    #[test]
    fn a_thread_is_busy_until_its_completions_stop() {
        let mut activity = Activity::default();
        complete(&mut activity, 1_000, 9 * MS);
        assert_eq!(activity.busy_limit(), Some(10 * MS));
        // Timers that expire without a completion do not keep the thread busy.
        activity.record_sleep(4 * MS);
        assert_eq!(activity.busy_limit(), Some(6 * MS));
        activity.record_sleep(6 * MS);
        assert_eq!(activity.busy_limit(), None);
    }
}
