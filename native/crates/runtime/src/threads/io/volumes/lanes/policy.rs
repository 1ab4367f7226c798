//! Decides when a volume is divided, among which threads, and when it is joined (docs/internals/lanes.md).
//!
//! Each volume has one [`Policy`], which receives the measurements of one window at a time. It reads no clock.

use shoal_types::Backoff;

/// The mean number of requests that a new one finds in flight, from which a queue is deep. Below that,
/// the hops to a lane and back would cost more than its core gains.
const DEEP_MIN: u64 = 12;
/// A divided volume is joined below this mean.
const STILL_DEEP_MIN: u64 = 6;
/// The load from which a thread is busy, in thousandths of a core. The thread that limits a volume still
/// sleeps while its client refills the queue.
const BUSY_PERMILLE: u64 = 600;
/// A thread below this load can take a lane. At or above it, a deep queue delays the light volumes of its
/// thread, even if the thread gets no whole core.
const IDLE_PERMILLE: u64 = 300;
/// The number of consecutive windows for which a thread must be busy.
const BUSY_WINDOWS: u32 = 4;
/// The windows after a division that do not count towards its trial, because the queue drains and the
/// lanes connect to the disks.
const SETTLING_WINDOWS: u32 = 2;
/// A division is kept if the volume then completes this percentage of its former requests.
const GAIN_PERCENT_MIN: u64 = 115;
/// The number of windows after a division that was undone in which no other is tried: 2 s to a minute.
const REST_WINDOWS: Backoff = Backoff { first: 40, max: 1_200 };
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

    pub fn requests(self) -> u64 {
        self.requests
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
#[derive(Debug)]
pub(super) struct Window<'a> {
    pub home: usize,
    /// The threads of the volume's lanes; none if it is whole.
    pub lanes: &'a [usize],
    /// The mean depth of its queue.
    pub depth: u64,
    /// Its requests per second.
    pub rate: u64,
    /// The load of each I/O thread, in thousandths of a core. All are 0 if they were not measured.
    pub loads: &'a [u64],
    /// For each I/O thread, whether another volume there has had requests at a shallow depth.
    pub has_light_volume: &'a [bool],
}

impl Window<'_> {
    /// Returns the threads that do the work of the volume's head.
    fn workers(&self) -> &[usize] {
        if self.lanes.is_empty() { std::slice::from_ref(&self.home) } else { self.lanes }
    }

    /// Returns the load of all of those threads together.
    fn work(&self) -> u64 {
        self.workers().iter().map(|thread| self.loads[*thread]).sum()
    }

    fn is_saturated(&self) -> bool {
        self.work() >= BUSY_PERMILLE * self.workers().len() as u64
    }

    fn delays_light_volume(&self) -> bool {
        let is_delayed =
            |at: &usize| self.has_light_volume[*at] && self.loads[*at] >= IDLE_PERMILLE;
        self.workers().iter().any(is_delayed)
    }

    /// Returns whether the volume has lanes although its home thread could easily do their work.
    fn has_needless_lanes(&self) -> bool {
        !self.lanes.is_empty() && self.work() < IDLE_PERMILLE && !self.has_light_volume[self.home]
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Start one lane on each of these threads.
    Divide(Vec<usize>),
    Join,
}

/// A division that has yet to show that it makes the volume faster. An idle thread may find no idle core,
/// and the front ends, the client or the disks may be the next limit.
struct Trial {
    /// The threads of the former lanes, and the sum of the rates of their last windows.
    lanes_before: Vec<usize>,
    rates_before: u64,
    windows: u32,
    rates: u64,
}

/// The recent history of one volume.
#[derive(Default)]
pub(super) struct Policy {
    /// The number of consecutive windows in which the volume has needed other threads, and the sum of
    /// their rates.
    busy_windows: u32,
    busy_rates: u64,
    /// The threads among which the volume is to be divided as soon as its present lanes are joined. It
    /// stays whole if there are none.
    next: Option<Vec<usize>>,
    /// The number of lanes that the last division has asked for. A volume with few PGs has fewer.
    asked: usize,
    trial: Option<Trial>,
    /// The number of consecutive trials that have failed, and the windows until the next may begin.
    failed_trials: u32,
    rest_windows: u64,
}

impl Policy {
    pub fn review(&mut self, window: &Window, lanes_max: usize) -> Option<Change> {
        let is_divided = !window.lanes.is_empty();
        self.rest_windows = self.rest_windows.saturating_sub(1);
        if is_shallow(window.depth) {
            let Self { failed_trials, rest_windows, .. } = *self;
            *self = Self { failed_trials, rest_windows, ..Self::default() };
            return is_divided.then_some(Change::Join);
        }
        if self.next.is_none() {
            self.next = match self.trial {
                Some(_) => self.judge_trial(window),
                None => self.plan(window, lanes_max),
            };
        }
        if is_divided {
            return self.next.is_some().then_some(Change::Join);
        }
        let threads = self.next.take()?;
        self.asked = threads.len();
        (!threads.is_empty()).then_some(Change::Divide(threads))
    }

    /// Returns other threads for the volume, once it has needed them for long enough.
    fn plan(&mut self, window: &Window, lanes_max: usize) -> Option<Vec<usize>> {
        let has_all_asked = window.lanes.is_empty() || window.lanes.len() >= self.asked;
        let may_grow = window.is_saturated() && has_all_asked && self.rest_windows == 0;
        let needs_change = may_grow || window.delays_light_volume() || window.has_needless_lanes();
        if !is_deep(window.depth) || !needs_change {
            self.busy_windows = 0;
            self.busy_rates = 0;
            return None;
        }
        self.busy_windows += 1;
        self.busy_rates += window.rate;
        if self.busy_windows < BUSY_WINDOWS {
            return None;
        }
        self.busy_windows = 0;
        let rates_before = std::mem::take(&mut self.busy_rates);
        let count = window.workers().len();
        if window.delays_light_volume() {
            let threads = choose_threads(window, count);
            if threads == [window.home] {
                return Some(Vec::new());
            }
            return (!threads.is_empty()).then_some(threads);
        }
        if !may_grow {
            return Some(Vec::new());
        }
        let threads = choose_threads(window, lanes_max.min(2 * count));
        if threads.len() <= count {
            return None;
        }
        let lanes_before = window.lanes.to_vec();
        self.trial = Some(Trial { lanes_before, rates_before, windows: 0, rates: 0 });
        Some(threads)
    }

    /// Counts a window of the running trial. Returns the former threads if the trial has failed.
    fn judge_trial(&mut self, window: &Window) -> Option<Vec<usize>> {
        let trial = self.trial.as_mut().expect("a trial is running");
        trial.windows += 1;
        if trial.windows > SETTLING_WINDOWS {
            trial.rates += window.rate;
        }
        let trial = self.trial.take_if(|trial| trial.windows == SETTLING_WINDOWS + BUSY_WINDOWS)?;
        // The head has not become idle in time, and has a backoff of its own for that.
        if window.lanes.is_empty() {
            return Some(trial.lanes_before);
        }
        if trial.rates * 100 >= trial.rates_before * GAIN_PERCENT_MIN {
            self.failed_trials = 0;
            return None;
        }
        self.rest_windows = REST_WINDOWS.delay(self.failed_trials);
        self.failed_trials = self.failed_trials.saturating_add(1);
        Some(trial.lanes_before)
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

/// Returns up to `wanted` threads for the volume's lanes: those that it has, and idle ones. None of them has
/// a light volume.
fn choose_threads(window: &Window, wanted: usize) -> Vec<usize> {
    let Window { home, lanes, loads, has_light_volume, .. } = *window;
    // Each home thread begins its search elsewhere, so that two busy volumes rarely choose alike.
    let others = (1..loads.len()).map(|step| (home + step) % loads.len());
    let is_free = |thread: &usize| lanes.contains(thread) || loads[*thread] < IDLE_PERMILLE;
    let mut chosen: Vec<usize> =
        others.filter(is_free).filter(|at| !has_light_volume[*at]).collect();
    chosen.sort_by_key(|thread| (!lanes.contains(thread), loads[*thread] / 50));
    chosen.truncate(wanted);
    if chosen.len() < wanted.min(AWAY_LANES_MIN) && !has_light_volume[home] {
        chosen.push(home);
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A volume on thread 0 whose work is `work` thousandths of a core, beside the `others` loads. Its rate
    /// grows with its threads, as long as they find cores.
    struct Volume {
        policy: Policy,
        lanes: Vec<usize>,
        lanes_max: usize,
        others: Vec<u64>,
        has_light_volume: Vec<bool>,
        cores: usize,
        divisions: u32,
    }

    impl Volume {
        fn new(others: &[u64], lanes_max: usize) -> Self {
            let (policy, lanes, divisions) = Default::default();
            let (others, has_light_volume) = (others.to_vec(), vec![false; others.len()]);
            Self { policy, lanes, lanes_max, others, has_light_volume, cores: 99, divisions }
        }

        fn run(&mut self, windows: u32, depth: u64, work: u64) -> &[usize] {
            for _ in 0..windows {
                let mut loads = self.others.clone();
                let workers = if self.lanes.is_empty() { &[0] } else { &self.lanes[..] };
                workers.iter().for_each(|thread| loads[*thread] += work / workers.len() as u64);
                let rate = 50_000 * workers.len().min(self.cores) as u64;
                let Self { ref lanes, ref has_light_volume, .. } = *self;
                let window =
                    Window { home: 0, lanes, depth, rate, loads: &loads, has_light_volume };
                match self.policy.review(&window, self.lanes_max) {
                    Some(Change::Divide(threads)) => {
                        self.lanes = threads;
                        self.divisions += 1;
                    }
                    Some(Change::Join) => self.lanes.clear(),
                    None => {}
                }
            }
            &self.lanes
        }
    }

    #[test]
    fn a_division_that_gains_nothing_is_undone_and_tried_ever_more_rarely() {
        let mut volume = Volume { cores: 1, ..Volume::new(&[0; 4], 16) };
        assert_eq!(volume.run(BUSY_WINDOWS, 128, 1_000), [1, 2]);
        assert_eq!(volume.run(SETTLING_WINDOWS + BUSY_WINDOWS, 128, 1_000), [0; 0]);
        assert_eq!(volume.run(1_200, 128, 1_000), [0; 0]);
        assert_eq!(volume.divisions, 5, "in the first minute");
        volume.cores = 2;
        assert_eq!(volume.run(1_200, 128, 1_000), [1, 2], "another program has ended");

        let mut volume = Volume { cores: 4, ..Volume::new(&[0; 12], 16) };
        assert_eq!(volume.run(50, 256, 9_000), [1, 2, 3, 4], "eight lanes were no faster");
    }

    #[test]
    fn lanes_end_when_the_disks_become_the_limit() {
        let mut volume = Volume::new(&[0; 4], 16);
        assert_eq!(volume.run(50, 128, 1_000), [1, 2]);
        assert_eq!(volume.run(BUSY_WINDOWS, 128, 200), [0; 0]);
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
        volume.has_light_volume[0] = true;
        assert_eq!(volume.run(50, 128, 100), [0; 0]);
        assert_eq!(volume.run(BUSY_WINDOWS, 128, 400), [1]);
        assert_eq!(volume.run(50, 128, 1_000), [1]);

        let mut volume = Volume::new(&[0; 2], 2);
        assert_eq!(volume.run(50, 128, 2_000), [1, 0]);
        volume.has_light_volume[0] = true;
        assert_eq!(volume.run(50, 128, 2_000), [1]);
    }

    #[test]
    fn a_lane_avoids_and_leaves_the_thread_of_a_light_volume() {
        let mut volume = Volume::new(&[0; 5], 2);
        volume.has_light_volume[1] = true;
        assert_eq!(volume.run(50, 128, 2_000), [2, 3]);
        volume.has_light_volume[2] = true;
        assert_eq!(volume.run(BUSY_WINDOWS + 1, 128, 2_000), [3, 4]);
    }
}
