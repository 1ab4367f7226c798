//! Tells a solid-state disk that has become slow by its own measure, long before `slowness` would: at
//! fifty times its usual time it is still faster than a sound disk that spins.
//!
//! Not taken for a fault: a longer queue, durable writes that are slower than reads, and a disk that
//! wakes up for each of few commands.

use crate::disk::port::DiskOp;

/// Answers are judged together for so long.
const WINDOW_US: u64 = 250_000;
/// Below this no disk is slow, whatever it was before.
const FLOOR_US: f64 = 2_000.0;
/// So many times as long as usual, at the same load, is slow.
const FACTOR: f64 = 20.0;
/// Below this load nobody suffers.
const LOAD_LEAST: f64 = 0.25;
/// A command counts as one more for so many bytes; a sync as one of the longest.
const UNIT_BYTES: usize = 32 << 10;
const SYNC_BYTES: usize = 1 << 20;
/// Longer commands are load, and are not judged.
const BYTES_MAX: usize = 128 << 10;
/// What is usual is known after so many windows.
const LEARNED: u32 = 24;
/// Weight of a new window in what is usual, once that is known.
const NEW_SHARE: f64 = 1.0 / 16.0;
/// Slow windows in a row until it is said.
const STREAK: u32 = 4;
/// Commands in good windows until one that was slow is believed again, and how many of one window count.
/// NOT WINDOWS: a throttled disk answers a lone command at once.
const PROBATION: u32 = 64;
const PROBATION_OF_WINDOW: u32 = 16;

#[derive(Default)]
pub(super) struct FastDisk {
    reads: Kind,
    durable_writes: Kind,
    window_began_us: u64,
    /// Times of all commands of this window, each by its size.
    weighed_us: u64,
}

/// Commands that take about the same time.
#[derive(Default)]
struct Kind {
    window: Window,
    usual_us: f64,
    /// Commands in flight, in the mean; at least 1.
    usual_load: f64,
    learned: u32,
    /// By the load of the window before.
    limit_us: f64,
    streak: u32,
    /// Commands that it still owes. UNTIL THEN NO QUEUE IS AN EXCUSE, and nothing is learned: it is being
    /// filled again, and writes wait for it.
    probation: u32,
}

#[derive(Default)]
struct Window {
    count: u32,
    slow: u32,
    /// For the geometric mean, which a few long ones hardly move.
    sum_of_logs: f64,
}

impl FastDisk {
    /// The time that most commands exceed, in microseconds, if they have for a second.
    pub fn answered(&mut self, op: &DiskOp, issued_us: u64, now_us: u64) -> Option<u64> {
        let (bytes, kind) = match *op {
            DiskOp::Read { length, .. } => (length, Some(&mut self.reads)),
            DiskOp::Write { length, durable, .. } => {
                (length, durable.then_some(&mut self.durable_writes))
            }
            DiskOp::Sync { .. } => (SYNC_BYTES, None),
        };
        let took_us = now_us.saturating_sub(issued_us);
        if let Some(kind) = kind.filter(|_| bytes <= BYTES_MAX) {
            kind.add(took_us);
        }
        self.weighed_us += took_us * (1 + bytes / UNIT_BYTES) as u64;
        (now_us >= self.window_began_us + WINDOW_US).then(|| self.judge(now_us))?
    }

    fn judge(&mut self, now_us: u64) -> Option<u64> {
        let lasted_us = now_us - std::mem::replace(&mut self.window_began_us, now_us);
        // Little's law.
        let load = std::mem::take(&mut self.weighed_us) as f64 / lasted_us as f64;
        self.reads.judge(load).max(self.durable_writes.judge(load))
    }
}

impl Kind {
    fn add(&mut self, took_us: u64) {
        self.window.count += 1;
        self.window.slow += u32::from(took_us as f64 > self.limit_us);
        self.window.sum_of_logs += (took_us.max(1) as f64).log2();
    }

    fn judge(&mut self, load: f64) -> Option<u64> {
        let Window { count, slow, sum_of_logs } = std::mem::take(&mut self.window);
        let (is_known, exceeded_us) = (self.learned >= LEARNED, self.limit_us as u64);
        let is_slow = is_known && load >= LOAD_LEAST && slow * 4 > count * 3;
        self.streak = if is_slow { self.streak + 1 } else { 0 };
        if count == 0 {
            return None;
        }
        let mean_us = (sum_of_logs / f64::from(count)).exp2();
        // WHAT MAY BE THE FAULT NEVER BECOMES USUAL, whatever load excuses it now.
        if !is_known || mean_us <= FLOOR_US.max(self.usual_us * FACTOR) {
            if self.probation == 0 {
                self.learn(mean_us, load.max(1.0));
            }
            self.probation = self.probation.saturating_sub(count.min(PROBATION_OF_WINDOW));
        }
        let is_told = self.streak >= STREAK || (is_slow && self.probation > 0);
        if is_told {
            self.probation = PROBATION;
        }
        let queue = if self.probation > 0 { 1.0 } else { (load / self.usual_load).max(1.0) };
        self.limit_us = FLOOR_US.max(self.usual_us * FACTOR * queue);
        is_told.then_some(exceeded_us)
    }

    fn learn(&mut self, mean_us: f64, load: f64) {
        self.learned = self.learned.saturating_add(1);
        let share = NEW_SHARE.max(1.0 / f64::from(self.learned));
        self.usual_us += (mean_us - self.usual_us) * share;
        self.usual_load += (load - self.usual_load) * share;
    }
}

#[cfg(test)]
mod tests {
    use shoal_store::IoId;
    use shoal_types::buffer::AlignedBuf;

    use super::*;

    const SECOND_US: u64 = 1_000_000;

    #[derive(Default)]
    struct Disk {
        judge: FastDisk,
        now_us: u64,
    }

    impl Disk {
        /// It has read and written at these times for ten seconds each.
        fn usual(read_us: u64, write_us: u64) -> Self {
            let mut disk = Self::default();
            assert!(!disk.work(&read(), 1, (read_us, 0), 10 * SECOND_US));
            assert!(!disk.work(&write(4096), 1, (write_us, 0), 10 * SECOND_US));
            disk
        }

        /// `depth` commands at a time, and a rest after each lot. Whether it was called slow.
        fn work(&mut self, op: &DiskOp, depth: u32, times_us: (u64, u64), for_us: u64) -> bool {
            let (end_us, (each_us, rest_us)) = (self.now_us + for_us, times_us);
            let mut is_told = false;
            while self.now_us < end_us {
                for _ in 0..depth {
                    is_told |=
                        self.judge.answered(op, self.now_us, self.now_us + each_us).is_some();
                }
                self.now_us += each_us + rest_us;
            }
            is_told
        }
    }

    fn read() -> DiskOp {
        DiskOp::Read { id: IoId(0), buffer: AlignedBuf::with_capacity(0), length: 4096 }
    }

    fn write(length: usize) -> DiskOp {
        DiskOp::Write { id: IoId(0), bufs: Vec::new(), parts: [].into(), length, durable: true }
    }

    #[test]
    fn fifty_times_the_usual_is_told_within_a_second_and_a_half_for_as_long_as_it_lasts() {
        for (op, usual_us) in [(read(), 50), (read(), 1_900), (write(4096), 100)] {
            let mut disk = Disk::usual(usual_us, usual_us);
            assert!(disk.work(&op, 1, (usual_us * 50, 0), 1_500_000), "{usual_us} us");
            disk.now_us += 60 * SECOND_US;
            assert!(disk.work(&op, 64, (usual_us * 50, 0), SECOND_US / 2), "while it is filled");
            disk.work(&op, 1, (usual_us, 0), SECOND_US / 2);
            assert!(!disk.work(&op, 1, (usual_us, 0), 20 * SECOND_US), "it recovered");
            assert!(!disk.work(&op, 64, (usual_us * 50, 0), 60 * SECOND_US), "and is believed");
            assert!(disk.work(&op, 1, (usual_us * 50, 0), 1_750_000), "that was not learned");
        }
    }

    #[test]
    fn a_throttled_disk_is_not_believed_for_lone_commands_nor_is_its_border_learned() {
        let op = write(4096);
        for (times_us, for_us) in [((200, SECOND_US), 8 * SECOND_US), ((3_900, 0), SECOND_US / 2)] {
            let mut disk = Disk::usual(200, 200);
            assert!(disk.work(&op, 1, (10_000, 0), 1_500_000));
            disk.work(&op, 1, times_us, for_us);
            let limit_us = disk.judge.durable_writes.limit_us;
            assert!(limit_us < 4_100.0, "{limit_us} after {times_us:?}");
            assert!(disk.work(&op, 32, (90_000, 0), SECOND_US), "filled after {times_us:?}");
        }
    }

    #[test]
    fn what_sound_disks_do_is_no_fault() {
        let is_told =
            |op, depth, times_us, for_us| Disk::usual(80, 4_000).work(&op, depth, times_us, for_us);
        assert!(!is_told(read(), 256, (8_000, 0), 20 * SECOND_US), "a long queue");
        assert!(!is_told(write(4096), 1, (8_000, 0), 20 * SECOND_US), "writes are slower");
        assert!(!is_told(read(), 1, (8_000, 110_000), 20 * SECOND_US), "it wakes up");
        assert!(!is_told(write(1 << 20), 1, (90_000, 0), 20 * SECOND_US), "long commands");
        assert!(!is_told(read(), 1, (8_000, 0), SECOND_US / 2), "a moment");
        assert!(is_told(read(), 1, (8_000, 0), 2 * SECOND_US));
    }
}
