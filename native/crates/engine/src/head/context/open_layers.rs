//! Tracks on which disks the head has created its layers.
//!
//! A store accepts writes only to a layer that has been opened in it, and may have no space for
//! another one. `Context` sends the `OpenLayer` requests, and [`OpenLayers`] records their outcome.

use std::collections::BTreeMap;

use shoal_types::{DiskId, LayerId, Refusal, Reply};

use super::env::Env;

#[derive(Clone, Debug, Default)]
pub(crate) struct OpenLayers {
    states: BTreeMap<(DiskId, LayerId), LayerState>,
    /// Whether, as of the last reply, any disk had refused to create a layer for lack of space. If
    /// not, requests skip that check.
    has_refusals: bool,
}

/// Whether a layer exists in a disk's store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LayerState {
    Requested,
    Open,
    /// At time `at_us` the store had no space for another layer, so it holds no data of this one.
    NoSpace {
        at_us: u64,
    },
}

impl OpenLayers {
    /// Records that the head wants to create a layer on a disk. Returns whether to send the
    /// request, which is unnecessary if the layer's state there is known.
    pub(crate) fn request(&mut self, disk: DiskId, layer: LayerId) -> bool {
        if self.states.contains_key(&(disk, layer)) {
            return false;
        }
        self.states.insert((disk, layer), LayerState::Requested);
        true
    }

    pub(crate) fn on_reply(&mut self, disk: DiskId, layer: LayerId, reply: &Reply, now_us: u64) {
        match reply {
            Reply::LayerOpened => self.states.insert((disk, layer), LayerState::Open),
            Reply::Refused(Refusal::NoSpace) => {
                self.states.insert((disk, layer), LayerState::NoSpace { at_us: now_us })
            }
            _ => self.states.remove(&(disk, layer)),
        };
        self.has_refusals =
            self.states.values().any(|state| matches!(state, LayerState::NoSpace { .. }));
    }

    /// Adds what an idle lane knows. A layer that it has opened exists, whatever a disk answered before.
    pub(crate) fn absorb(&mut self, lane: &Self) {
        for (key, state) in &lane.states {
            let known = self.states.entry(*key).or_insert(*state);
            if *state == LayerState::Open {
                *known = LayerState::Open;
            }
        }
        self.has_refusals |= lane.has_refusals;
    }

    /// Returns whether any disk has refused to open a layer.
    pub(crate) fn has_refusals(&self) -> bool {
        self.has_refusals
    }

    /// Returns whether the disk had no space for the layer.
    pub(crate) fn is_refused(&self, disk: DiskId, layer: LayerId) -> bool {
        matches!(self.states.get(&(disk, layer)), Some(LayerState::NoSpace { .. }))
    }

    /// Forgets that a disk had no space for a layer, if that was at least `report_after_us` ago, so
    /// that the head can try again. Returns whether it did.
    pub(crate) fn expire_refusal(&mut self, disk: DiskId, layer: LayerId, env: &Env) -> bool {
        let is_expired = match self.states.get(&(disk, layer)) {
            Some(LayerState::NoSpace { at_us }) => env.now_us >= at_us + env.timing.report_after_us,
            Some(LayerState::Requested | LayerState::Open) | None => false,
        };
        if is_expired {
            self.states.remove(&(disk, layer));
        }
        is_expired
    }

    /// Forgets that a layer is open, because the disk has reported that it does not have it.
    pub(crate) fn forget_if_open(&mut self, disk: DiskId, layer: LayerId) {
        if self.states.get(&(disk, layer)) == Some(&LayerState::Open) {
            self.states.remove(&(disk, layer));
        }
    }

    /// Forgets the unanswered requests to a disk.
    pub(crate) fn forget_requested(&mut self, disk: DiskId) {
        self.states.retain(|(of, _), state| *of != disk || *state != LayerState::Requested);
    }

    pub(crate) fn retain(&mut self, is_live: impl Fn(LayerId) -> bool) {
        self.states.retain(|(_, layer), _| is_live(*layer));
    }
}
