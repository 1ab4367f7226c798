//! Records what the survivor of a cluster recovery has missed, and ends the review of those findings
//! (`docs/internals/protocol.md`, rules 37 to 39).

use std::collections::BTreeSet;

use shoal_engine::insync::PgRecord;
use shoal_types::pg::HeldReplica;
use shoal_types::placement_hash::pg_index;
use shoal_types::{BLOCK_BYTES, DiskId, LayerId, PolicyId, VolumeId, mutant};

use crate::state::recovery::review::NAMES_MAX;
use crate::state::{
    Applied, ClusterState, Fault, HeldLayers, Kind, NewerState, Outcome, Rejection, Severity,
    check_name,
};

impl ClusterState {
    pub(in crate::state) fn report_newer_state(&mut self, newer: &NewerState) -> Outcome {
        let name = self.peer(newer.peer)?.name.clone();
        newer.volumes.iter().try_for_each(|name| check_name(Kind::Volume, name))?;
        if newer.volumes.len() > NAMES_MAX {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Count });
        }
        let Some(review) = &mut self.history.review else { return Ok(Applied::Done) };
        match review.newer.binary_search_by_key(&newer.peer, |known| known.peer) {
            Ok(at) => review.newer[at].clone_from(newer),
            Err(at) => {
                review.newer.insert(at, newer.clone());
                let message = format!(
                    "{name} has a newer state than the one that the cluster was recovered from"
                );
                let subject = format!("peer {}", newer.peer.0);
                self.push_event(Severity::Error, "newer_state_seen", message, subject);
            }
        }
        Ok(Applied::Done)
    }

    pub(in crate::state) fn finish_recovery(&mut self, expected: u64) -> Outcome {
        let Some(review) = self.review() else { return Ok(Applied::Done) };
        let current = review.findings();
        if current != expected {
            return Err(Rejection::Stale { what: Kind::Cluster, expected, current });
        }
        self.history.review = None;
        // The chains and the purges of these volumes change, although their records do not.
        self.volumes.mark_where(|volume| !volume.is_idle());
        self.update_jobs();
        let message = "the recovery was finished; what its state does not know is discarded";
        self.push_event(Severity::Warn, "recovery_finished", message.into(), "cluster".into());
        Ok(Applied::Done)
    }

    /// Records that the disks contradict the volume's record. A volume that is in use again keeps its
    /// head, because the operator may have relied on it for a long time.
    pub(super) fn record_missed_change(&mut self, id: VolumeId) {
        let has_resumed = self.inventory().resumed.contains(&id);
        if let Some(review) = &mut self.history.review {
            review.changed.insert(id);
            review.held.extend((!has_resumed).then_some(id));
        }
    }

    /// Keeps a late disk closed if a resync would overwrite data that only it may have. Returns whether
    /// it did. A disk that some PG may need is never withheld.
    pub(super) fn withhold_if_newer(
        &mut self,
        disk: DiskId,
        replicas: &[HeldReplica],
        layers: &HeldLayers,
    ) -> bool {
        let inventory = self.inventory();
        let is_late = !inventory.is_open && inventory.unreported.contains(&disk);
        let mut records = self.tables.values().flat_map(|table| table.records());
        let is_needed = !inventory.waiting.is_empty() || records.any(|one| one.is_in_sync(disk));
        let has_newer_writes = |replica: &HeldReplica| {
            let member = self.pg(replica.pg).and_then(|record| record.member(disk));
            !replica.is_partial && member.is_some_and(|member| replica.newest > member.out_at)
        };
        let is_missed = |(id, layer): &(VolumeId, LayerId)| {
            *layer > inventory.newest_layer
                && self.volumes.get(id).is_some_and(|volume| !volume.tree.stores(*layer))
        };
        let is_newer = replicas.iter().any(has_newer_writes) || layers.live.iter().any(is_missed);
        if is_late
            && is_newer
            && !is_needed
            && let Some(review) = &mut self.history.review
        {
            review.withheld.insert(disk);
            return true;
        }
        false
    }

    /// Notes which volumes a disk holds, has purged, or holds without the state's knowledge.
    pub(super) fn record_held_volumes(&mut self, disk: DiskId, layers: &HeldLayers) {
        for &(id, layer) in &layers.live {
            let is_missed = layer > self.inventory().newest_layer && layer.0 <= self.counters.layer;
            let is_adopted = self.inventory().adopted.contains(&layer);
            match (self.volumes.get(&id), &mut self.history.review) {
                (Some(volume), _)
                    if !is_adopted && volume.stored_layers().any(|known| known == layer) =>
                {
                    self.history.inventory.unseen.remove(&id);
                }
                (None, Some(review)) if is_missed => _ = review.unknown.insert(id),
                _ => {}
            }
        }
        for &(id, layer) in &layers.deleted {
            let volume = self.volumes.get(&id).filter(|volume| !volume.is_tombstone());
            if volume.is_some_and(|volume| volume.tree.root() == Some(layer)) {
                self.history.inventory.purged.entry(id).or_default().insert(disk);
            }
        }
    }

    /// Marks the volumes as lost whose data is gone from the replicas that their PGs continue from. The
    /// lost voters deleted or moved them, and they must not read as zeros (rule 39).
    pub(super) fn mark_vanished_volumes(&mut self) {
        let purged = std::mem::take(&mut self.history.inventory.purged);
        for (id, disks) in &purged {
            // The volume may have been deleted while the inventory was open.
            let Some(policy) = self.volumes.get(id).map(|volume| volume.policy) else { continue };
            disks.iter().for_each(|disk| self.require_rebuild(policy, *disk));
        }
        mutant!(VanishedVolumeReadsZeros => return);
        let inventory = self.inventory();
        let has_reported = |disk: &DiskId| {
            !inventory.unreported.contains(disk) && !self.restored.missing.contains(disk)
        };
        let unseen = inventory.unseen.iter().filter(|id| !inventory.resumed.contains(id));
        // Every head opens its layer in the PG of the first extent, however small the volume is.
        let unseen = unseen.filter(|id| self.is_in_sync_for(**id, 1, has_reported));
        let purged = purged
            .iter()
            .filter(|(id, on)| self.is_in_sync_for(**id, u64::MAX, |d| on.contains(d)));
        let vanished: BTreeSet<VolumeId> =
            unseen.chain(purged.map(|(id, _)| id)).copied().collect();
        for id in vanished {
            self.history.inventory.unseen.remove(&id);
            self.mark_volume_lost(id);
            self.record_missed_change(id);
            let message = format!(
                "the disks do not hold the data of volume {}; it was deleted or moved after the \
                 state that the cluster was recovered from",
                self.volumes[&id].name
            );
            self.push_event(
                Severity::Error,
                "volume_vanished",
                message,
                format!("volume {}", id.0),
            );
        }
    }

    /// Marks the stale replicas of a disk `full`, because it has purged a layer that is in use. A resync
    /// would omit the blocks from before its eviction. A PG that no other member serves keeps the
    /// replica, which may have the last data of other volumes (rule S21).
    pub(super) fn require_rebuild(&mut self, policy: PolicyId, disk: DiskId) {
        mutant!(PurgedReplicaResynced => return);
        let mut changed = Vec::new();
        for record in self.tables.get_mut(&policy).into_iter().flat_map(|one| one.records_mut()) {
            let is_stale = record.member(disk).is_some() && !record.is_in_sync(disk);
            if is_stale && record.is_served_by(|_| true) {
                record.mark_full(disk).expect("it is a member");
                changed.push(record.pg);
            }
        }
        self.touch_pgs(changed.into_iter());
    }

    /// Returns whether one of the selected disks has a valid in-sync replica of one of the first
    /// `extents` extents of a live volume.
    fn is_in_sync_for(
        &self,
        id: VolumeId,
        extents: u64,
        is_selected: impl Fn(&DiskId) -> bool,
    ) -> bool {
        let Some(volume) = self.volumes.get(&id).filter(|volume| !volume.is_tombstone()) else {
            return false;
        };
        let pg_count = self.volume_pg_count(id).expect("a volume has a policy");
        let extent_bytes =
            u64::from(self.policies[&volume.policy].blocks_per_extent) * BLOCK_BYTES as u64;
        let serves = |record: &PgRecord| {
            record.in_sync.iter().any(|disk| is_selected(disk) && record.has_valid_data(*disk))
        };
        let table = &self.tables[&volume.policy];
        (0..extents.min(volume.size_bytes.div_ceil(extent_bytes)))
            .any(|extent| table.get(pg_index(id, extent, pg_count)).is_some_and(serves))
    }
}
