//! Adds volumes and attachments, and tracks the disks that have yet to purge a deleted volume.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::{DiskId, LineageId, PeerId, PolicyId, VolumeId};

use crate::{
    Applied, Attachment, Encryption, Fault, Forwarder, Head, Journal, Kind, LayerTree, Outcome,
    Placement, Rejection, Via, Volume, VolumeState, Volumes,
};

impl Volumes {
    /// Adds an empty volume with a new lineage. The caller has validated the arguments.
    pub(crate) fn add_volume(
        &mut self,
        journal: &mut Journal,
        placement: &Placement,
        name: &str,
        size_bytes: u64,
        block_size: u32,
        policy: PolicyId,
    ) -> &mut Volume {
        journal.counters.volume += 1;
        journal.counters.lineage += 1;
        let id = VolumeId(journal.counters.volume);
        let lineage = LineageId(journal.counters.lineage);
        let layer = journal.counters.next_layer();
        let volume = Volume {
            id,
            name: name.to_owned(),
            size_bytes,
            block_size,
            policy,
            lineage,
            tree: LayerTree::new(layer),
            parent: None,
            reader: None,
            conversion: None,
            encryption: Encryption::Plain,
            rekey: None,
            job: None,
            sweeps: Default::default(),
            schedules: Vec::new(),
            state: VolumeState::Active,
            created_ms: journal.time_ms(),
            head: Head::default(),
            generation: 0,
            shared: false,
            is_handing_over: false,
            attachments: Vec::new(),
            forwarders: Vec::new(),
            fencing: Vec::new(),
            fenced: Vec::new(),
            labels: BTreeMap::new(),
            limits: Default::default(),
            weight: None,
            is_thick: false,
            plan: None,
            is_compressed: placement.policies()[&policy].compresses,
            pack_requests: 0,
            protected: false,
            recycled: None,
            keeps_snapshots: false,
            is_cached: placement.policies()[&policy].caches,
            expiry: None,
            fill: None,
        };
        self.add(volume)
    }

    /// Returns the attachment of `peer`. If it has none, it gets one without a device.
    pub(crate) fn ensure_attachment(&mut self, id: VolumeId, peer: PeerId) -> &mut Attachment {
        let volume = self.volume_mut(id);
        if volume.attachment_of(peer).is_none() {
            volume.job = None;
            volume.generation += 1;
            volume.keep_fill();
            let generation = volume.generation;
            volume.attachments.push(Attachment::new(peer, generation, Via::Export));
        }
        volume.attachments.iter_mut().find(|held| held.peer == peer).expect("added above")
    }

    /// Records that an attachment of a shared volume has started or stopped its forwarder. The
    /// compare-and-set keeps a late proposal of an earlier process from replacing the forwarder of
    /// the current one.
    pub(crate) fn set_forwarder(
        &mut self,
        id: VolumeId,
        generation: u64,
        expected: u64,
        is_running: bool,
    ) -> Outcome {
        let volume = self.active(id)?;
        if volume.attachments.iter().all(|held| held.generation != generation) {
            return Err(Rejection::NotAttached { volume: id, generation: volume.generation });
        }
        let current = volume.forwarder_epoch(generation);
        if current != expected {
            return Err(Rejection::Stale { what: Kind::Attachment, expected, current });
        }
        let forwarders = &mut self.volume_mut(id).forwarders;
        forwarders.retain(|forwarder| forwarder.generation != generation);
        forwarders.push(Forwarder { generation, epoch: current + 1, is_running });
        Ok(Applied::Done)
    }

    /// Updates the names of the readers of a volume's snapshots, after the volume was renamed.
    pub(crate) fn rename_readers(&mut self, id: VolumeId, name: &str) {
        let readers =
            self.select_mut(|v| v.reader.is_some() && v.parent.is_some_and(|p| p.volume == id));
        for reader in readers {
            let at = reader.name.find('@').unwrap_or_default();
            reader.name.replace_range(..at, name);
        }
    }

    /// Records that `disks` have deleted the data of a purged volume. Idempotent: it succeeds even
    /// if the disks or the whole tombstone were removed before.
    pub(crate) fn purge_done(&mut self, id: VolumeId, disks: &[DiskId]) -> Outcome {
        let Some(volume) = self.get_mut(&id) else { return Ok(Applied::Done) };
        let VolumeState::Deleting { purge } = &mut volume.state else {
            return Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::State });
        };
        purge.retain(|disk| !disks.contains(disk));
        if purge.is_empty() {
            self.remove(&id);
        }
        Ok(Applied::Done)
    }

    /// Makes deleted volumes wait for the disk again. A reformatted store has forgotten the
    /// deletions, and may be rebuilt from a source that has not purged them yet.
    pub(crate) fn await_purges_again(&mut self, placement: &Placement, id: DiskId) {
        for volume in self.select_mut(Volume::awaits_purge) {
            let table = placement.tables().get(&volume.policy);
            let is_member = table.is_some_and(|t| t.records().any(|r| r.member(id).is_some()));
            volume.update_purges(|purge| purge.extend(is_member.then_some(id)));
        }
    }

    /// Stops waiting for a removed disk to purge deleted volumes.
    pub(crate) fn forget_purges_of(&mut self, id: DiskId) {
        for volume in self.select_mut(Volume::awaits_purge) {
            volume.update_purges(|purge| _ = purge.remove(&id));
        }
        self.remove_where(
            |volume| matches!(&volume.state, VolumeState::Deleting { purge } if purge.is_empty()),
        );
    }

    /// Makes deleted volumes and dropped layers wait for new members too, because those may copy
    /// blocks from a source that has not purged them yet.
    pub(crate) fn await_purges_by_new_members(&mut self, placement: &Placement, policy: PolicyId) {
        let table = &placement.tables()[&policy];
        let deleting = |v: &Volume| v.policy == policy && v.awaits_purge();
        if !self.busy().any(deleting) {
            return;
        }
        let members: BTreeSet<DiskId> =
            table.records().flat_map(|r| r.members.iter().map(|m| m.disk)).collect();
        for volume in self.select_mut(deleting) {
            volume.update_purges(|purge| purge.extend(&members));
        }
    }
}
