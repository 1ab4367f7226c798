//! Measures the volumes of one I/O thread and the load of all, and carries out what each volume's
//! [`Policy`] decides. A thread whose queues are shallow reads no clock and sets no timer for this.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use shoal_engine::head::LANES_MAX;
use tracing::debug;

use super::LaneSettings;
use super::policy::{Change, Policy, Window, is_deep, is_shallow};
use crate::threads::io::volumes::HeadKey;
use crate::threads::io::volumes::heads::{Activity, HeadTable};

/// The time for which volumes and threads are measured between two decisions.
const WINDOW_US: u64 = 50_000;
/// Lanes avoid a thread for this long after a light volume there has had a request.
const LIGHT_US: u64 = 3 * WINDOW_US;

/// Divides and joins the volumes of one thread.
pub struct Balancer {
    settings: LaneSettings,
    /// The volumes that have had requests in the last window, or are divided.
    policies: BTreeMap<HeadKey, Policy>,
    window_end_us: u64,
    /// Whether a volume is divided or about to be. It must be joined even if no request wakes the thread.
    has_lanes: bool,
    /// The start of the window, and the processor time of each thread then, if it was read.
    sample: Option<(u64, Vec<u64>)>,
}

impl Balancer {
    pub fn new(settings: LaneSettings) -> Self {
        Self {
            settings,
            policies: BTreeMap::new(),
            window_end_us: 0,
            has_lanes: false,
            sample: None,
        }
    }

    pub fn next_deadline_us(&self) -> Option<u64> {
        self.has_lanes.then_some(self.window_end_us)
    }

    /// Ends the window if that is due.
    #[inline]
    pub fn tick(&mut self, now_us: u64, heads: &mut HeadTable) {
        if now_us >= self.window_end_us {
            let length_us = now_us - self.window_end_us + WINDOW_US;
            self.window_end_us = now_us + WINDOW_US;
            self.review(now_us, length_us, heads);
        }
    }

    fn review(&mut self, now_us: u64, length_us: u64, heads: &mut HeadTable) {
        let volumes = heads.take_activity();
        let lanes_max = usize::from(self.settings.lanes_max.min(LANES_MAX));
        if lanes_max == 0 {
            return;
        }
        let mut loads = self.measure(now_us, volumes.iter().any(|one| is_deep(one.depth)));
        let mut policies = std::mem::take(&mut self.policies);
        let is_light = |one: &Activity| one.requests > 0 && is_shallow(one.depth);
        let has_light_volume = self.share_light_volumes(now_us, volumes.iter().any(is_light));
        self.has_lanes = false;
        for volume @ Activity { key, depth, lanes, .. } in &volumes {
            let mut policy = policies.remove(key).unwrap_or_default();
            let window = Window {
                home: self.settings.thread,
                lanes,
                depth: *depth,
                rate: volume.requests * 1_000_000 / length_us,
                loads: &loads,
                has_light_volume: &has_light_volume,
            };
            let change = match self.settings.forced {
                Some(forced) => policy.force(forced, &window, lanes_max),
                None => policy.review(&window, lanes_max),
            };
            if let Some(change) = &change {
                debug!(volume = %heads.volume(*key), ?change, ?window, "changing the lanes of a volume");
            }
            self.policies.insert(*key, policy);
            self.has_lanes |= volume.may_have_lanes || change.is_some();
            match change {
                Some(Change::Divide(threads)) => {
                    // The next volume must not count on the same threads.
                    threads.iter().for_each(|thread| loads[*thread] = 1_000);
                    heads.divide(now_us, *key, threads);
                }
                Some(Change::Join) => heads.join(now_us, *key),
                None => {}
            }
        }
    }

    /// Publishes whether this thread has a light volume, and returns that of every thread.
    fn share_light_volumes(&self, now_us: u64, has_light_volume: bool) -> Vec<bool> {
        let LaneSettings { thread, light_until_us, .. } = &self.settings;
        if has_light_volume {
            light_until_us[*thread].store(now_us + LIGHT_US, Ordering::Relaxed);
        }
        let is_recent = |until_us: &AtomicU64| now_us < until_us.load(Ordering::Relaxed);
        light_until_us.iter().map(is_recent).collect()
    }

    /// Returns the load of each thread in the window that has ended. It is known only if a queue was deep at
    /// both of its ends, and 0 otherwise.
    fn measure(&mut self, now_us: u64, has_deep_queue: bool) -> Vec<u64> {
        let before = self.sample.take();
        if has_deep_queue && let Some(clocks) = self.settings.clocks.get() {
            // A thread ends during a shutdown.
            let used: Option<Vec<u64>> = clocks.iter().map(|clock| clock.used_us()).collect();
            self.sample = used.map(|used| (now_us, used));
        }
        let (Some((start_us, before)), Some((_, after))) = (before, &self.sample) else {
            return vec![0; self.settings.threads.len()];
        };
        let permille = |(after, before): (&u64, u64)| {
            after.saturating_sub(before) * 1_000 / (now_us - start_us)
        };
        after.iter().zip(before).map(permille).collect()
    }
}
