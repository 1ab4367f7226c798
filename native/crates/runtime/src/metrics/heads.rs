//! Keeps the metrics of this peer's heads. Those of a removed head stay for a while, so that a
//! measurement also counts the I/O of a volume that was detached during it.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use shoal_control::reply::VolumeCounters;
use shoal_meta::local::HeadKey;

use super::VolumeMetrics;

/// How long a removed head is reported. It must exceed the longest measurement, which is 10 s.
const KEPT_MS: u64 = 30_000;

/// The metrics of the heads and forwarders, by their keys.
#[derive(Default)]
pub struct HeadMetrics {
    present: HashMap<HeadKey, (String, Arc<VolumeMetrics>)>,
    /// The last counts of the removed heads, with the time of the removal, oldest first.
    removed: VecDeque<(u64, VolumeCounters)>,
}

impl HeadMetrics {
    pub fn get(&self, key: HeadKey) -> Option<&VolumeMetrics> {
        self.present.get(&key).map(|(_, metrics)| metrics.as_ref())
    }

    /// Returns the metrics of a head, which start at 0 if it is new.
    pub fn open(&mut self, key: HeadKey, name: &str) -> Arc<VolumeMetrics> {
        self.present.entry(key).or_insert_with(|| (name.to_owned(), Arc::default())).1.clone()
    }

    pub fn rename(&mut self, key: HeadKey, name: &str) {
        if let Some((known, _)) = self.present.get_mut(&key) {
            name.clone_into(known);
        }
    }

    pub fn remove(&mut self, key: HeadKey, now_ms: u64) {
        let expired = self.removed.partition_point(|(at_ms, _)| at_ms + KEPT_MS <= now_ms);
        self.removed.drain(..expired);
        if let Some((name, metrics)) = self.present.remove(&key) {
            self.removed.push_back((now_ms, metrics.counters(key, &name)));
        }
    }

    /// Returns the counts of the heads that were removed lately, and of those that are not `listed`.
    pub fn others(&self, listed: impl Fn(HeadKey) -> bool, now_ms: u64) -> Vec<VolumeCounters> {
        let unlisted = self.present.iter().filter(|(key, _)| !listed(**key));
        let recent = self.removed.iter().filter(|(at_ms, _)| at_ms + KEPT_MS > now_ms);
        unlisted
            .map(|(key, (name, metrics))| metrics.counters(*key, name))
            .chain(recent.map(|(_, counters)| counters.clone()))
            .collect()
    }
}
