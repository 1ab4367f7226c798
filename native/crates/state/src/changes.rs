//! Finds what has changed in the cluster state since an earlier moment. The supervisor and the
//! control process use it to process a change without reading every volume and PG again.
//!
//! The tables that grow with the volumes log their changed rows. The rest of the state is the *outline*.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Serialize;
use shoal_types::{MapEpoch, PolicyId, VolumeId};
use ts_rs::TS;

use crate::records::io_limits::PROJECT_KEY_PREFIX;
use crate::view::VolumeView;
use crate::{
    ClusterState, Command, Document, Event, Export, HeldName, LayerReport, NameClaim, PgJson,
    SnapshotGroup, StateView, Touched,
};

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

impl StateCursor {
    /// Returns the tables that may have changed between this moment and `state`.
    /// The history of requests is in none.
    pub fn changed_tables(&self, state: &ClusterState) -> Vec<StateTable> {
        let has_changed = |table: &StateTable| match table {
            _ if !state.continues(self) => true,
            StateTable::Outline => state.journal.outline_index() > self.index,
            StateTable::Volumes => {
                state.volumes.log.has_changes_after(self.index)
                    || state.exports.log.has_changes_after(self.index)
                    || !state.snapshot_groups.is_empty()
            }
            StateTable::Documents => state.documents.log.has_changes_after(self.index),
            StateTable::Events => state.journal.counters.event != self.event,
        };
        StateTable::ALL.into_iter().filter(has_changed).collect()
    }

    /// Like [`ClusterState::changes_since`], but without the snapshots and layers that have not changed.
    pub fn short_changes_in(&self, state: &ClusterState) -> Option<StateChanges> {
        let mut changes = state.changes_since(self)?;
        state.volumes.tree_log.shorten(&mut changes, self.index);
        Some(changes)
    }

    /// Returns the log index of the last entry that was applied at that moment.
    pub fn index(&self) -> u64 {
        self.index
    }
}

/// A part of the state whose changes are tracked separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum StateTable {
    /// The peers, disks, policies and PGs, and everything else that is not listed below.
    Outline,
    /// The volumes, with their exports and the snapshots that are being taken.
    Volumes,
    /// The records that only control processes read.
    Documents,
    /// The event log.
    Events,
}

impl StateTable {
    /// All tables, which stand for a change whose extent is not known.
    pub const ALL: [Self; 4] = [Self::Outline, Self::Volumes, Self::Documents, Self::Events];
}

/// The difference between two cluster states.
#[derive(Clone, Debug, Serialize, TS)]
pub struct StateChanges {
    /// The log index of the last applied entry.
    pub index: u64,
    /// The cluster time, in ms since the Unix epoch.
    pub time_ms: u64,
    /// The new state, in which the lists that follow here are empty. It is null if only those changed.
    pub outline: Option<Box<StateView>>,
    /// The volumes and readers that were added or changed, by ascending ID.
    pub volumes: Vec<VolumeView>,
    /// The volumes and readers that no longer exist.
    pub removed_volumes: Vec<VolumeId>,
    /// If this is present, the trees of `volumes` hold only the snapshots and layers that were added
    /// or changed, and this lists the removed ones for each volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[ts(optional)]
    pub tree_removals: Option<Vec<(VolumeId, crate::TreeRemovals)>>,
    /// All groups of snapshots that are being taken.
    pub snapshot_groups: Vec<SnapshotGroup>,
    /// The exports that were added or changed, by ascending ID.
    pub exports: Vec<Export>,
    /// The IDs of the exports that no longer exist.
    pub removed_exports: Vec<u64>,
    /// The holds on names that have ended. A hold reserves a name for its former owner. Remove
    /// these before appending `held_names`.
    pub released_names: Vec<NameClaim>,
    /// The new or renewed holds, each of which reserves a name for its former owner, oldest first.
    pub held_names: Vec<HeldName>,
    /// The documents that were written, by ascending key.
    pub documents: Vec<Document>,
    /// The keys of the documents that no longer exist.
    pub removed_documents: Vec<String>,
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

impl Command {
    /// Returns whether the command leaves the outline (the peers, disks, policies and PGs)
    /// unchanged, unless it calls `Journal::touch_outline`. Only the frequent commands are listed,
    /// because a command that is missing merely costs time.
    pub(crate) fn keeps_outline(&self) -> bool {
        use Command::*;
        match self {
            Batch { commands, .. } => commands.iter().all(Self::keeps_outline),
            ReportLayers { report, .. } => {
                use LayerReport::*;
                matches!(
                    report,
                    Cut { .. }
                        | Held { .. }
                        | Missed { .. }
                        | Merged { .. }
                        | Progress { .. }
                        | Wanted { .. }
                )
            }
            CreateVolume { .. }
            | CloneSnapshot { .. }
            | SetLabels { .. }
            | PurgeDone { .. }
            | Attach { .. }
            | Detach { .. }
            | CreateExport { .. }
            | DeleteExport { .. }
            | TakeHead { .. }
            | ReleaseHead { .. }
            | SetForwarder { .. }
            | FenceAttachment { .. }
            | ConfirmFences { .. }
            | BeginSnapshots { .. }
            | AbortSnapshots { .. }
            | OpenSnapshot { .. }
            | SetCloneExpiry { .. }
            | LayerPurged { .. }
            | WriteDocuments { .. }
            | RecordEvent { .. }
            | RecordRequests { .. } => true,
            _ => false,
        }
    }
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
        if self.continues(cursor) { self.volumes.log.after(cursor.index) } else { None }
    }

    /// Returns the volumes whose records or exports have changed since `cursor`, or `None` if the
    /// outline or the I/O limits of a project may have changed too, which can concern any volume.
    pub fn volumes_concerned_since(&self, cursor: &StateCursor) -> Option<BTreeSet<VolumeId>> {
        if self.journal.outline_index() > cursor.index {
            return None;
        }
        let mut volumes = self.volumes_changed_since(cursor)?;
        let documents = self.documents.log.after(cursor.index)?;
        if documents.iter().any(|key| key.starts_with(PROJECT_KEY_PREFIX)) {
            return None;
        }
        volumes.extend(self.exports.log.after(cursor.index)?.into_iter().map(|(_, volume)| volume));
        // A report changes the phase of a group, and not the records of its members.
        volumes.extend(
            self.snapshot_groups.values().flat_map(|group| &group.members).map(|one| one.volume),
        );
        Some(volumes)
    }

    /// Returns the changes that turn the [view](Self::view) at `cursor` into the current one, or
    /// `None` if they are not known.
    pub fn changes_since(&self, cursor: &StateCursor) -> Option<StateChanges> {
        let changed = self.volumes_changed_since(cursor)?;
        let present = changed.iter().filter_map(|id| self.volumes.get(id));
        let first_event = self.journal.events().partition_point(|event| event.id <= cursor.event);
        let exports = self.exports.log.after(cursor.index)?;
        let exports = || exports.iter().map(|(id, _)| *id);
        let names = self.exports.name_log.after(cursor.index)?;
        let held = self.exports.all_held_names();
        let first_held = held.partition_point(|one| !names.contains(&one.claim));
        let keys = self.documents.log.after(cursor.index)?;
        Some(StateChanges {
            index: self.journal.index(),
            time_ms: self.journal.time_ms(),
            pgs: self.pgs_changed_after(cursor.map_epoch)?,
            outline: (self.journal.outline_index() > cursor.index)
                .then(|| Box::new(self.outline())),
            volumes: present.map(|volume| VolumeView::new(volume, &self.placement)).collect(),
            removed_volumes: changed
                .into_iter()
                .filter(|id| !self.volumes.contains_key(id))
                .collect(),
            snapshot_groups: self.snapshot_groups.values().cloned().collect(),
            exports: exports().filter_map(|id| self.exports.get(&id).cloned()).collect(),
            removed_exports: exports().filter(|id| !self.exports.contains_key(id)).collect(),
            released_names: names.into_iter().collect(),
            held_names: held[first_held..].to_vec(),
            documents: keys.iter().filter_map(|key| self.documents.get(key).cloned()).collect(),
            removed_documents: keys
                .into_iter()
                .filter(|key| self.documents.get(key).is_none())
                .collect(),
            events: self.journal.events().range(first_event..).cloned().collect(),
            event_count: self.journal.events().len(),
            tree_removals: None,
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
