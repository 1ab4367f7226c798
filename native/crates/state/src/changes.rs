//! Finds what has changed in the cluster state since an earlier moment. The supervisor and the
//! control process use it to process a change without reading every volume and PG again.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Serialize;
use shoal_types::{MapEpoch, PolicyId, VolumeId};
use ts_rs::TS;

use crate::view::VolumeView;
use crate::{ClusterState, Event, PgJson, StateView, Touched};

/// A moment in the history of one copy of the state. A copy that was decoded from a snapshot has no
/// history, and does not accept the cursors of the copy that it replaces.
#[derive(Clone, Debug)]
pub struct StateCursor {
    origin: Arc<()>,
    incarnation: u32,
    index: u64,
    map_epoch: MapEpoch,
    event: u64,
}

/// The difference between two cluster states.
#[derive(Clone, Debug, Serialize, TS)]
pub struct StateChanges {
    /// The log index of the last applied entry.
    pub index: u64,
    /// The cluster time, in ms since the Unix epoch.
    pub time_ms: u64,
    /// The new state with empty lists of volumes, readers, events and PGs. It is null if the only
    /// changes are new volumes.
    pub outline: Option<Box<StateView>>,
    /// The volumes and readers that were added or changed, by ascending ID.
    pub volumes: Vec<VolumeView>,
    /// The volumes and readers that no longer exist.
    pub removed_volumes: Vec<VolumeId>,
    /// The PGs that were added or changed, for each policy that has any.
    pub pgs: Vec<ChangedPgs>,
    /// The new events, oldest first.
    pub events: Vec<Event>,
    /// The number of events that the state retains.
    pub event_count: usize,
}

/// The changed PGs of one policy.
#[derive(Clone, Debug, Serialize, TS)]
pub struct ChangedPgs {
    /// The ID of the policy.
    pub policy: PolicyId,
    /// The PGs, in order of their index.
    pub pgs: Vec<PgJson>,
}

impl ClusterState {
    /// Returns the cursor of the current state.
    pub fn cursor(&self) -> StateCursor {
        StateCursor {
            origin: self.journal.origin().clone(),
            incarnation: self.journal.incarnation(),
            index: self.journal.index(),
            map_epoch: self.journal.map_epoch(),
            event: self.journal.counters.event,
        }
    }

    /// Returns the volumes that may have been added, changed or removed since `cursor`, or `None`
    /// if that is not known.
    pub fn volumes_changed_since(&self, cursor: &StateCursor) -> Option<BTreeSet<VolumeId>> {
        if self.continues(cursor) { self.volumes.changed_after(cursor.index) } else { None }
    }

    /// Returns whether every log entry since `cursor` created an empty volume or extended the
    /// history. Such a volume concerns no head, device or disk until a later command uses it.
    pub fn has_only_new_volumes(&self, cursor: &StateCursor) -> bool {
        self.continues(cursor)
            && self.journal.index() - cursor.index <= self.journal.trailing_creations()
    }

    /// Returns the changes that turn the [view](Self::view) at `cursor` into the current one, or
    /// `None` if they are not known.
    pub fn changes_since(&self, cursor: &StateCursor) -> Option<StateChanges> {
        let changed = self.volumes_changed_since(cursor)?;
        let present = changed.iter().filter_map(|id| self.volumes.get(id));
        let first_event = self.journal.events().partition_point(|event| event.id <= cursor.event);
        Some(StateChanges {
            index: self.journal.index(),
            time_ms: self.journal.time_ms(),
            pgs: self.pgs_changed_after(cursor.map_epoch)?,
            outline: (!self.has_only_new_volumes(cursor)).then(|| Box::new(self.outline())),
            volumes: present.map(|volume| VolumeView::new(volume, &self.placement)).collect(),
            removed_volumes: changed
                .into_iter()
                .filter(|id| !self.volumes.contains_key(id))
                .collect(),
            events: self.journal.events().range(first_event..).cloned().collect(),
            event_count: self.journal.events().len(),
        })
    }

    fn continues(&self, cursor: &StateCursor) -> bool {
        Arc::ptr_eq(self.journal.origin(), &cursor.origin)
            && self.journal.incarnation() == cursor.incarnation
            && self.journal.index() >= cursor.index
    }

    fn pgs_changed_after(&self, epoch: MapEpoch) -> Option<Vec<ChangedPgs>> {
        let mut changed: Vec<ChangedPgs> = Vec::new();
        for part in self.changed_after(epoch)? {
            let Touched::Pg(pg) = part else { continue };
            // A PG is removed only together with its policy.
            let Some(record) = self.placement.pg(pg) else { continue };
            match changed.last_mut().filter(|last| last.policy == pg.policy) {
                Some(last) => last.pgs.push(record.into()),
                None => changed.push(ChangedPgs { policy: pg.policy, pgs: vec![record.into()] }),
            }
        }
        Some(changed)
    }
}
