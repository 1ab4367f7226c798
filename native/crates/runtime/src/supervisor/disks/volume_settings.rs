//! Sends the stores what they need to know about volumes: the reservations of the thick ones, and the
//! weights.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use shoal_meta::local::ReservationPlanner;
use shoal_meta::state::ClusterState;
use shoal_types::{DiskId, Reservation, VolumeId};

use super::Stores;
use crate::threads::store::StoreMessage;

type Weights = Arc<BTreeMap<VolumeId, u16>>;

/// What each running store has been sent.
#[derive(Default)]
pub(super) struct VolumeSettings {
    planner: ReservationPlanner,
    sent: HashMap<DiskId, (Vec<Reservation>, Weights)>,
    /// The log index of the state from which that was derived.
    index: u64,
}

impl VolumeSettings {
    pub fn index(&self) -> u64 {
        self.index
    }

    pub fn on_store_opened(&mut self, disk: DiskId) {
        self.sent.remove(&disk);
    }

    /// Sends what has changed. This must precede the views of `state`, without which a store accepts no
    /// write (docs/internals/thick-volumes.md, rule T1).
    pub fn update(&mut self, state: &ClusterState, stores: &Stores) {
        let volumes = || state.volumes().values();
        let weights: Weights =
            Arc::new(volumes().filter_map(|v| Some((v.id, v.weight?))).collect());
        let disks: Vec<DiskId> = stores.running().map(|(disk, _)| disk).collect();
        for (disk, rows) in disks.iter().zip(self.planner.plan(state, &disks)) {
            let sent = self.sent.entry(*disk).or_default();
            if sent.0 != rows {
                stores.send(*disk, StoreMessage::Reservations(rows.clone()));
            }
            if sent.1 != weights {
                stores.send(*disk, StoreMessage::Weights(weights.clone()));
            }
            *sent = (rows, weights.clone());
        }
        self.index = state.index();
    }
}
