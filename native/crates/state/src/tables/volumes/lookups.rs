//! Finds volumes and snapshots. A lookup for a command returns the rejection that says why the record
//! cannot be used.

use std::collections::BTreeSet;

use shoal_types::{DiskId, HeadEpoch, LineageId, PeerId, PolicyId, SnapshotId, VolumeId};

use crate::hex::{KeyId, SnapshotIdentity};
use crate::limits::VOLUMES_MAX;
use crate::records::volume::check_not_recycled;
use crate::{
    Disks, Fault, Kind, NameClaim, NameKind, Parent, Placement, Recycled, Rejection, Snapshot,
    SnapshotState, Volume, Volumes, WrappedKey, check_name,
};

impl Volumes {
    pub(crate) fn volume(&self, id: VolumeId) -> Result<&Volume, Rejection> {
        let volume = self.get(&id);
        volume.ok_or(Rejection::NotFound { what: Kind::Volume, id: id.0 })
    }

    /// Looks up a volume that is not being deleted.
    pub(crate) fn active(&self, id: VolumeId) -> Result<&Volume, Rejection> {
        let volume = self.volume(id)?;
        let deleting = Rejection::Invalid { what: Kind::Volume, fault: Fault::Deleting };
        if volume.is_active() { Ok(volume) } else { Err(deleting) }
    }

    /// Looks up a volume whose data is still stored: it is active, or retained for its clones.
    pub(crate) fn with_data(&self, id: VolumeId) -> Result<&Volume, Rejection> {
        let volume = self.volume(id)?;
        let deleting = Rejection::Invalid { what: Kind::Volume, fault: Fault::Deleting };
        if volume.is_tombstone() { Err(deleting) } else { Ok(volume) }
    }

    /// Looks up an active volume that has layers of its own.
    pub(crate) fn writable(&self, id: VolumeId) -> Result<&Volume, Rejection> {
        self.active(id)?;
        self.with_layers(id)
    }

    /// Looks up a volume that has layers of its own, which may be retained for its clones.
    pub(crate) fn with_layers(&self, id: VolumeId) -> Result<&Volume, Rejection> {
        let volume = self.with_data(id)?;
        let read_only = Rejection::Invalid { what: Kind::Volume, fault: Fault::ReadOnly };
        if volume.reader.is_none() { Ok(volume) } else { Err(read_only) }
    }

    /// Looks up a volume that the operator may change: it is neither a reader nor in the bin.
    pub(crate) fn changeable(&self, id: VolumeId) -> Result<&Volume, Rejection> {
        let volume = self.writable(id)?;
        check_not_recycled(volume)?;
        Ok(volume)
    }

    pub(crate) fn recycled(&self, id: VolumeId) -> Result<&Recycled, Rejection> {
        let outside = Rejection::Invalid { what: Kind::Volume, fault: Fault::NotRecycled };
        self.active(id)?.recycled.as_ref().ok_or(outside)
    }

    pub(crate) fn sealed(&self, volume: VolumeId, id: SnapshotId) -> Result<&Snapshot, Rejection> {
        self.changeable(volume)?;
        self.sealed_or_kept(volume, id)
    }

    /// Looks up a snapshot that can be cloned and deleted. Its volume may have been deleted without it.
    pub(crate) fn sealed_or_kept(
        &self,
        volume: VolumeId,
        id: SnapshotId,
    ) -> Result<&Snapshot, Rejection> {
        let owner = self.with_layers(volume)?;
        if !owner.keeps_snapshots {
            self.changeable(volume)?;
        }
        let found = owner.tree.snapshot(id);
        let sealed = found.filter(|snapshot| snapshot.state == SnapshotState::Sealed);
        sealed.ok_or(Rejection::NotFound { what: Kind::Snapshot, id: id.0 })
    }

    pub(crate) fn snapshot_with(
        &self,
        id: VolumeId,
        identity: SnapshotIdentity,
    ) -> Option<&Snapshot> {
        self.get(&id)?.tree.sealed().find(|one| one.identity == identity)
    }

    pub(crate) fn volume_mut(&mut self, id: VolumeId) -> &mut Volume {
        self.get_mut(&id).expect("looked up by the same command")
    }

    /// Finds an active volume. The name of a deleted volume can be reused immediately.
    pub fn volume_by_name(&self, name: &str) -> Option<&Volume> {
        self.named(name).find(|volume| volume.is_active() && volume.reader.is_none())
    }

    /// Finds what `peer` attaches under this name: an active volume, or its reader of a snapshot.
    pub fn volume_at(&self, name: &str, peer: PeerId) -> Option<&Volume> {
        let is_usable = |v: &&Volume| v.is_active() && v.reader.is_none_or(|reader| reader == peer);
        self.named(name).find(is_usable)
    }

    /// Iterates over the snapshots that a volume reads from, nearest first.
    pub fn ancestors(&self, volume: &Volume) -> impl Iterator<Item = Parent> + '_ {
        std::iter::successors(volume.parent, |parent| self.get(&parent.volume)?.parent)
    }

    /// Returns the snapshot of which `volume` is a clone. All layers of the clone are newer than those of
    /// that snapshot, so a head can list the changes since it like those since a snapshot of its own.
    pub fn origin_of(&self, volume: &Volume) -> Option<&Snapshot> {
        if volume.conversion.is_some() {
            return None;
        }
        let parent = volume.parent?;
        self.get(&parent.volume)?.tree.snapshot(parent.snapshot)
    }

    /// Returns whether the volume or one of its ancestors is stored under the policy.
    pub(crate) fn reads_from(&self, volume: &Volume, policy: PolicyId) -> bool {
        let parent_of = |volume: &&Volume| self.get(&volume.parent?.volume);
        std::iter::successors(Some(volume), parent_of).any(|one| one.uses_policy(policy))
    }

    /// Returns the name by which NBD clients select a volume or an attached snapshot, with the ID
    /// of its owner, or `None` if it does not exist. For an attached snapshot the owner is the
    /// snapshot, because each attachment gets a new volume ID.
    pub fn nbd_claim(&self, id: VolumeId) -> Option<NameClaim> {
        let volume = self.get(&id)?;
        let owner = match volume.parent {
            Some(parent) if volume.reader.is_some() => parent.snapshot.0,
            _ => id.0,
        };
        Some(NameClaim { kind: NameKind::Nbd, name: volume.name.clone(), owner })
    }

    /// Returns the number of PGs over which the volume's extents are spread, or `None` if the
    /// volume does not exist.
    pub fn volume_pg_count(&self, placement: &Placement, id: VolumeId) -> Option<u32> {
        Some(placement.policies().get(&self.get(&id)?.policy)?.pg_count)
    }

    /// Returns the disks that may hold blocks of the volume.
    pub(crate) fn disks_of_volume(&self, placement: &Placement, id: VolumeId) -> BTreeSet<DiskId> {
        placement.disks_of_policy(self[&id].policy)
    }

    /// Iterates over the keys of all volumes and disks. Clones repeat the key of their parent.
    pub fn wrapped_keys<'a>(&'a self, disks: &'a Disks) -> impl Iterator<Item = &'a WrappedKey> {
        let disks = disks.values().filter_map(|disk| disk.key.as_ref());
        self.values().flat_map(Volume::keys).chain(disks)
    }

    pub(crate) fn used_wrappers(&self, disks: &Disks) -> BTreeSet<KeyId> {
        self.wrapped_keys(disks).map(|key| key.wrapper).collect()
    }

    /// Returns the lineages under which volumes may have written to the policy, each with its size.
    pub(crate) fn written_lineages(&self, policy: PolicyId) -> BTreeSet<(LineageId, u64)> {
        let may_have_data = |volume: &&Volume| {
            volume.reader.is_none()
                && !volume.is_tombstone()
                && volume.head.epoch != HeadEpoch::ZERO
        };
        let lineages = self.values().filter(may_have_data).flat_map(|volume| {
            let placed = placements(volume).filter(move |(of, _)| *of == policy);
            placed.map(|(_, lineage)| (lineage, volume.size_bytes))
        });
        lineages.collect()
    }

    pub(crate) fn check_volume_name(&self, name: &str) -> Result<(), Rejection> {
        check_name(Kind::Volume, name)?;
        match self.volume_by_name(name) {
            Some(other) => Err(Rejection::Exists { what: Kind::Volume, id: other.id.0 }),
            None => Ok(()),
        }
    }

    pub(crate) fn check_new_names(&self, names: &[String]) -> Result<(), Rejection> {
        names.iter().try_for_each(|name| check_name(Kind::Volume, name))?;
        let distinct: BTreeSet<&String> = names.iter().collect();
        if names.is_empty() || distinct.len() < names.len() {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Count });
        }
        let taken = names.iter().flat_map(|name| self.named(name));
        match taken.filter(|other| other.is_active()).min_by_key(|other| other.id) {
            Some(other) => Err(Rejection::Exists { what: Kind::Volume, id: other.id.0 }),
            None => self.check_room_for_volumes(names.len()),
        }
    }

    pub(crate) fn check_room_for_volumes(&self, count: usize) -> Result<(), Rejection> {
        if self.len() + count <= VOLUMES_MAX {
            Ok(())
        } else {
            Err(Rejection::Limit { what: Kind::Volume, max: VOLUMES_MAX as u64 })
        }
    }
}

/// Iterates over the policies in which the volume has layers, each with their lineage.
pub(crate) fn placements(volume: &Volume) -> impl Iterator<Item = (PolicyId, LineageId)> + use<> {
    let old = volume.conversion.and_then(|from| Some((from.policy(), from.source()?.0)));
    old.into_iter().chain([(volume.policy, volume.lineage)])
}
