//! How long the disk takes for small reads and writes: the median of the newest ones, which a few
//! outliers do not move. Shown, and compared with other disks of the class by the control plane.

use crate::disk::port::DiskOp;

/// Samples of each kind; odd, so that there is one in the middle.
const SAMPLES: usize = 127;
/// Fewer say nothing.
const SAMPLES_MIN: usize = 32;
/// Once there are enough, from one to the next: a busy moment is not what is usual, and would be shown for long.
const APART_US: u64 = 100_000;
/// Larger commands measure the bandwidth.
const SMALL_BYTES: usize = 64 << 10;
/// What the disk did longer ago says nothing of today.
const STALE_US: u64 = 600_000_000;

#[derive(Default)]
pub(super) struct Latency {
    reads: Window,
    writes: Window,
}

/// Medians in microseconds; 0: not known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Medians {
    pub read_us: u64,
    pub write_us: u64,
}

struct Window {
    samples: [u32; SAMPLES],
    taken: usize,
    newest_us: u64,
}

impl Default for Window {
    fn default() -> Self {
        Self { samples: [0; SAMPLES], taken: 0, newest_us: 0 }
    }
}

impl Latency {
    pub fn answered(&mut self, op: &DiskOp, issued_us: u64, now_us: u64) {
        match op {
            DiskOp::Read { length, .. } if *length <= SMALL_BYTES => &mut self.reads,
            DiskOp::Write { length, .. } if *length <= SMALL_BYTES => &mut self.writes,
            DiskOp::Read { .. } | DiskOp::Write { .. } | DiskOp::Sync { .. } => return,
        }
        .add(now_us.saturating_sub(issued_us), now_us);
    }

    pub fn medians(&self, now_us: u64) -> Medians {
        Medians { read_us: self.reads.median(now_us), write_us: self.writes.median(now_us) }
    }
}

impl Window {
    fn add(&mut self, took_us: u64, now_us: u64) {
        if self.taken >= SAMPLES_MIN && now_us < self.newest_us + APART_US {
            return;
        }
        self.samples[self.taken % SAMPLES] = u32::try_from(took_us).unwrap_or(u32::MAX);
        self.taken += 1;
        self.newest_us = now_us;
    }

    fn median(&self, now_us: u64) -> u64 {
        let known = self.taken.min(SAMPLES);
        if known < SAMPLES_MIN || now_us.saturating_sub(self.newest_us) > STALE_US {
            return 0;
        }
        let mut sorted = self.samples;
        sorted[..known].sort_unstable();
        u64::from(sorted[known / 2]).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_middle_of_the_newest() {
        let mut window = Window::default();
        let at = |i: u64| i * APART_US;
        (0..SAMPLES_MIN as u64 - 1).for_each(|i| window.add(100, i));
        assert_eq!(window.median(31), 0, "too few");
        (31..200).for_each(|i| window.add(if i % 3 == 0 { 50_000 } else { 200 }, at(i)));
        assert_eq!(window.median(at(200)), 200, "outliers do not move it");
        (0..1_000).for_each(|i| window.add(3_000, at(200) + i * 1_000));
        assert_eq!(window.median(at(210)), 200, "nor does one bad second");
        (210..400).for_each(|i| window.add(10_000, at(i)));
        assert_eq!(window.median(at(400)), 10_000);
        assert_eq!(window.median(at(400) + STALE_US), 0, "too long ago");
        window.add(u64::MAX, at(500));
        assert_eq!(window.median(at(500)), 10_000);
    }
}
