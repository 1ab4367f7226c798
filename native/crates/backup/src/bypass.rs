//! Decides when a data channel bypasses its compression (docs/internals/formats/backup.md, "Data
//! channels"). The stream's compressor reports the times of each window of input.
//!
//! The choice compares whole windows, because a write that blocks does not show whether the link or the
//! receiver is slow. Compression is the default, so a slow or limited link never carries more than it must.

use std::time::Duration;

/// The input of one window. It is several times as much as the buffers of a TCP connection hold.
pub(crate) const WINDOW_BYTES: usize = 16 << 20;
/// The most windows in a row without compression, and with it between two trials.
const WINDOWS_MAX: u32 = 32;
/// A bypass of fewer windows counts as a failed trial, which only filled the buffers.
const TRIAL_WINDOWS: u32 = 4;

#[derive(Default)]
pub(crate) struct Bypass {
    running: Option<Run>,
    /// The windows to compress before the next trial, and their number after the last one.
    pause: u32,
    backoff: u32,
}

/// Consecutive windows without compression.
struct Run {
    /// The duration of the compressed window before them.
    baseline: Duration,
    windows: u32,
    elapsed: Duration,
}

impl Bypass {
    /// Returns whether the next window is sent without compression.
    pub(crate) fn is_on(&self) -> bool {
        self.running.is_some()
    }

    /// Records a window that took `elapsed`, of which the compression took `compressing`.
    ///
    /// The bypass begins if that was more than half. It ends when it has become slower on average than the
    /// compression was, and at times in order to measure that again.
    pub(crate) fn end_window(&mut self, elapsed: Duration, compressing: Duration) {
        let Some(run) = &mut self.running else {
            self.pause = self.pause.saturating_sub(1);
            if self.pause == 0 && compressing > elapsed / 2 {
                self.running = Some(Run { baseline: elapsed, windows: 0, elapsed: Duration::ZERO });
            }
            return;
        };
        run.windows += 1;
        run.elapsed += elapsed;
        if run.elapsed >= run.baseline * run.windows || run.windows == WINDOWS_MAX {
            let has_failed = run.windows < TRIAL_WINDOWS;
            self.backoff = if has_failed { (2 * self.backoff).clamp(2, WINDOWS_MAX) } else { 0 };
            self.pause = self.backoff;
            self.running = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 1,000 windows are not compressed. Compressing one takes 60 ms and halves it.
    /// `link_ms` is the time in which the link carries a whole window.
    fn bypassed(bypass: &mut Bypass, link_ms: u64) -> usize {
        let send = |_: &u32| {
            let is_on = bypass.is_on();
            let (elapsed, compressing) =
                if is_on { (link_ms, 0) } else { (60.max(link_ms / 2), 60) };
            bypass.end_window(Duration::from_millis(elapsed), Duration::from_millis(compressing));
            is_on
        };
        (0..1_000).filter(send).count()
    }

    #[test]
    fn only_a_link_that_is_faster_than_the_compression_bypasses_it() {
        let mut bypass = Bypass::default();
        assert_eq!(bypassed(&mut bypass, 1_000), 0);
        assert!(bypassed(&mut bypass, 15) > 960);
        assert!(bypassed(&mut bypass, 1_000) <= 2, "the link has become slow");
        assert!((1..40).contains(&bypassed(&mut bypass, 100)), "the trials fail");
        assert!(bypassed(&mut bypass, 15) > 930, "the link has become fast");
    }
}
