//! Sends the stores what they need to know about volumes: the reservations of the thick ones, and the
//! weights.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use shoal_meta::local::ReservationPlanner;
use shoal_meta::state::{ClusterState, StateCursor, Volume};
use shoal_types::{DiskId, Reservation, VolumeId};

use super::Stores;
use crate::threads::store::StoreMessage;

type Weights = Arc<BTreeMap<VolumeId, u16>>;

/// What each running store has been sent.
#[derive(Default)]
pub(super) struct VolumeSettings {
    planner: ReservationPlanner,
    sent: HashMap<DiskId, (Vec<Reservation>, Weights)>,
    /// The state from which that was derived.
    cursor: Option<StateCursor>,
    /// The volumes of that state that have any setting.
    volumes: BTreeSet<VolumeId>,
    /// Whether one of them has a plan, which lapses without a change of its record.
    has_plans: bool,
}

impl VolumeSettings {
    pub fn index(&self) -> u64 {
        self.cursor.as_ref().map_or(0, StateCursor::index)
    }

    pub fn on_store_opened(&mut self, disk: DiskId) {
        self.sent.remove(&disk);
    }

    /// Sends what has changed. This must precede the views of `state`, without which a store accepts no
    /// write (docs/internals/thick-volumes.md, rule T1).
    pub fn update(&mut self, state: &ClusterState, stores: &Stores) {
        let is_current = self.is_current(state, stores);
        self.cursor = Some(state.cursor());
        if is_current {
            return;
        }
        self.volumes =
            state.volumes().values().filter(|one| has_settings(one)).map(|one| one.id).collect();
        let volumes = || self.volumes.iter().map(|id| &state.volumes()[id]);
        self.has_plans = volumes().any(|volume| state.plan_of(volume).is_some());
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
    }

    fn is_current(&self, state: &ClusterState, stores: &Stores) -> bool {
        let changed = self.cursor.as_ref().and_then(|cursor| state.volumes_concerned_since(cursor));
        let matters =
            |id| self.volumes.contains(id) || state.volumes().get(id).is_some_and(has_settings);
        !self.has_plans
            && changed.as_ref().is_some_and(|ids| !ids.iter().any(matters))
            && stores.running().all(|(disk, _)| self.sent.contains_key(&disk))
    }
}

fn has_settings(volume: &Volume) -> bool {
    volume.is_thick || volume.plan.is_some() || volume.weight.is_some()
}
