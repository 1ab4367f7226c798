//! Decides when a volume is divided, among which threads, and when it is joined (docs/internals/lanes.md).
//!
//! Each volume has one [`Policy`], which receives the measurements of one window at a time. It reads no clock.

/// The mean number of requests that a new one finds in flight, from which a queue is deep. Below that,
/// the hops to a lane and back would cost more than its core gains.
const DEEP_MIN: u64 = 12;
/// A divided volume is joined below this mean.
const STILL_DEEP_MIN: u64 = 6;
/// The load from which a thread is busy, in thousandths of a core.
const BUSY_PERMILLE: u64 = 700;
/// A thread below this load can take a lane. At or above it, a deep queue delays the light volumes of its
/// thread, even if the thread gets no whole core.
const IDLE_PERMILLE: u64 = 300;
/// The number of consecutive windows for which a thread must be busy.
const BUSY_WINDOWS: u32 = 4;
/// The home thread runs a lane too if there are fewer others than this. With more, the front ends need it.
const AWAY_LANES_MIN: usize = 3;
/// The number of windows after which [`Forced::Changing`] joins a volume.
const FORCED_WINDOWS: u32 = 6;

/// Divides volumes whatever their load, for tests and benchmarks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Forced {
    /// A volume that has a request is divided as widely as possible, and stays so.
    Steady,
    /// A volume that has requests is joined three times a second, and divided among other threads.
    Changing,
}

impl Forced {
    /// Returns the mode that `SHOAL_FORCE_LANES` selects: `steady` or `changing`.
    ///
    /// # Errors
    /// If the variable has any other value.
    pub fn from_environment() -> Result<Option<Self>, String> {
        match std::env::var("SHOAL_FORCE_LANES").as_deref() {
            Err(_) | Ok("") => Ok(None),
            Ok("steady") => Ok(Some(Self::Steady)),
            Ok("changing") => Ok(Some(Self::Changing)),
            Ok(other) => {
                Err(format!("SHOAL_FORCE_LANES is {other}, but must be steady or changing"))
            }
        }
    }
}

/// The requests of one volume in the current window.
#[derive(Clone, Copy, Default)]
pub struct Demand {
    requests: u64,
    /// The sum of the numbers of requests that each has found in flight.
    depths: u64,
}

impl Demand {
    pub fn note_request(&mut self, depth: usize) {
        self.requests += 1;
        self.depths += depth as u64;
    }

    pub fn is_empty(self) -> bool {
        self.requests == 0
    }

    /// Returns the mean depth of the queue. A window without requests has the depth at its end.
    pub fn depth(self, depth_now: usize) -> u64 {
        self.depths.checked_div(self.requests).unwrap_or(depth_now as u64)
    }
}

pub(super) fn is_deep(depth: u64) -> bool {
    depth >= DEEP_MIN
}

pub(super) fn is_shallow(depth: u64) -> bool {
    depth < STILL_DEEP_MIN
}

/// What one window has shown of a volume.
pub(super) struct Window<'a> {
    pub home: usize,
    /// The threads of the volume's lanes; none if it is whole.
    pub lanes: &'a [usize],
    /// The mean depth of its queue.
    pub depth: u64,
    /// The load of each I/O thread, in thousandths of a core. All are 0 if they were not measured.
    pub loads: &'a [u64],
    /// Whether another volume of the home thread has had requests at a shallow depth.
    pub has_light_neighbour: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Start one lane on each of these threads.
    Divide(Vec<usize>),
    Join,
}

/// The recent history of one volume.
#[derive(Default)]
pub(super) struct Policy {
    /// The number of consecutive windows in which the volume has needed more threads.
    busy_windows: u32,
    /// The threads among which the volume is to be divided as soon as its present lanes are joined.
    next: Option<Vec<usize>>,
    /// The number of lanes that the last division has asked for. A volume with few PGs has fewer.
    asked: usize,
}

impl Policy {
    pub fn review(&mut self, window: &Window, lanes_max: usize) -> Option<Change> {
        let is_divided = !window.lanes.is_empty();
        if is_shallow(window.depth) {
            *self = Self::default();
            return is_divided.then_some(Change::Join);
        }
        if self.next.is_some() && is_divided {
            return Some(Change::Join);
        }
        if self.next.is_none() {
            let is_busy = is_deep(window.depth) && needs_threads(window);
            self.busy_windows = if is_busy { self.busy_windows + 1 } else { 0 };
            if self.busy_windows < BUSY_WINDOWS || (is_divided && window.lanes.len() < self.asked) {
                return None;
            }
            self.next = Some(choose_threads(window, lanes_max)?);
            self.busy_windows = 0;
            if is_divided {
                return Some(Change::Join);
            }
        }
        let threads = self.next.take()?;
        self.asked = threads.len();
        Some(Change::Divide(threads))
    }

    /// Replaces [`Self::review`] under a [`Forced`] mode.
    pub fn force(&mut self, forced: Forced, window: &Window, lanes_max: usize) -> Option<Change> {
        let threads = window.loads.len();
        self.busy_windows += 1;
        if !window.lanes.is_empty() {
            let is_due = forced == Forced::Changing && self.busy_windows >= FORCED_WINDOWS;
            return is_due.then_some(Change::Join);
        }
        self.busy_windows = 0;
        self.asked += 1;
        let (first, count) = match forced {
            Forced::Steady => (window.home + 1, lanes_max.min(threads)),
            Forced::Changing => (self.asked / lanes_max, self.asked % lanes_max + 1),
        };
        Some(Change::Divide((first..first + count).map(|thread| thread % threads).collect()))
    }
}

/// Returns whether the threads that do the volume's work are busy, or delay another volume.
fn needs_threads(window: &Window) -> bool {
    let works_at_home = window.lanes.is_empty() || window.lanes.contains(&window.home);
    let home_load = window.loads[window.home];
    if works_at_home && window.has_light_neighbour && home_load >= IDLE_PERMILLE {
        return true;
    }
    let total: u64 = window.lanes.iter().map(|thread| window.loads[*thread]).sum();
    total.checked_div(window.lanes.len() as u64).unwrap_or(home_load) >= BUSY_PERMILLE
}

/// Returns the threads for twice as many lanes as the volume has, as far as there are idle ones. Returns
/// `None` if that would be no improvement.
fn choose_threads(window: &Window, lanes_max: usize) -> Option<Vec<usize>> {
    let Window { home, lanes, loads, .. } = *window;
    let wanted = (2 * lanes.len().max(1)).min(lanes_max);
    // Each home thread begins its search elsewhere, so that two busy volumes rarely choose alike.
    let others = (1..loads.len()).map(|step| (home + step) % loads.len());
    let mut chosen: Vec<usize> =
        others.filter(|thread| lanes.contains(thread) || loads[*thread] < IDLE_PERMILLE).collect();
    chosen.sort_by_key(|thread| (!lanes.contains(thread), loads[*thread] / 50));
    chosen.truncate(wanted);
    if window.has_light_neighbour {
        let works_at_home = lanes.is_empty() || lanes.contains(&home);
        let is_better = chosen.len() > lanes.len() || (works_at_home && !chosen.is_empty());
        return is_better.then_some(chosen);
    }
    if chosen.len() < wanted.min(AWAY_LANES_MIN) {
        chosen.push(home);
    }
    (chosen.len() > lanes.len().max(1)).then_some(chosen)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A volume on thread 0 whose work is `work` thousandths of a core, beside the `others` loads.
    struct Volume {
        policy: Policy,
        lanes: Vec<usize>,
        lanes_max: usize,
        others: Vec<u64>,
        has_light_neighbour: bool,
    }

    impl Volume {
        fn new(others: &[u64], lanes_max: usize) -> Self {
            let (policy, lanes) = Default::default();
            Self { policy, lanes, lanes_max, others: others.to_vec(), has_light_neighbour: false }
        }

        fn run(&mut self, windows: u32, depth: u64, work: u64) -> &[usize] {
            for _ in 0..windows {
                let mut loads = self.others.clone();
                let workers = if self.lanes.is_empty() { &[0] } else { &self.lanes[..] };
                workers.iter().for_each(|thread| loads[*thread] += work / workers.len() as u64);
                let Self { ref lanes, has_light_neighbour, .. } = *self;
                let window = Window { home: 0, lanes, depth, loads: &loads, has_light_neighbour };
                match self.policy.review(&window, self.lanes_max) {
                    Some(Change::Divide(threads)) => self.lanes = threads,
                    Some(Change::Join) => self.lanes.clear(),
                    None => {}
                }
            }
            &self.lanes
        }
    }

    #[test]
    fn only_a_deep_queue_on_a_busy_thread_is_divided_and_a_shallow_one_is_joined() {
        let mut volume = Volume::new(&[0; 4], 16);
        assert_eq!(volume.run(50, 1, 1_000), [0; 0], "the thread polls");
        assert_eq!(volume.run(50, 128, 400), [0; 0], "the disks are the limit");
        assert_eq!(volume.run(BUSY_WINDOWS - 1, 128, 1_000), [0; 0], "a short burst");
        assert_eq!(volume.run(1, 128, 1_000), [1, 2]);
        assert_eq!(volume.run(50, STILL_DEEP_MIN, 1_000), [1, 2]);
        assert_eq!(volume.run(1, 1, 1_000), [0; 0]);
    }

    #[test]
    fn a_volume_takes_as_few_threads_as_suffice() {
        let lanes = |work, lanes_max| Volume::new(&[0; 12], lanes_max).run(50, 256, work).len();
        assert_eq!([1_000, 2_000, 4_000, 9_000].map(|work| lanes(work, 16)), [2, 4, 8, 11]);
        assert_eq!([1, 2, 3].map(|lanes_max| lanes(9_000, lanes_max)), [0, 2, 3]);
    }

    #[test]
    fn busy_threads_get_no_lane_and_the_home_thread_makes_up_for_few() {
        let lanes = |others: &[u64]| Volume::new(others, 16).run(50, 256, 4_000).to_vec();
        assert_eq!(lanes(&[0, 900, 900]), [0; 0]);
        assert_eq!(lanes(&[0, 900, 0]), [2, 0]);
        assert_eq!(lanes(&[0, 200, 900, 0, 0]), [3, 4, 1]);
    }

    #[test]
    fn a_busy_volume_leaves_the_thread_of_a_light_one() {
        let mut volume = Volume::new(&[0; 2], 1);
        volume.has_light_neighbour = true;
        assert_eq!(volume.run(50, 128, 100), [0; 0]);
        assert_eq!(volume.run(BUSY_WINDOWS, 128, 400), [1]);
        assert_eq!(volume.run(50, 128, 1_000), [1]);

        let mut volume = Volume::new(&[0; 2], 2);
        assert_eq!(volume.run(50, 128, 2_000), [1, 0]);
        volume.has_light_neighbour = true;
        assert_eq!(volume.run(50, 128, 2_000), [1]);
    }
}
