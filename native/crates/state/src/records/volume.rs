//! The record of a volume, with its attachments and its head.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use shoal_engine::head::SweepTask;
use shoal_types::{DiskId, HeadEpoch, LayerId, LineageId, PeerId, PolicyId, VolumeId};
use ts_rs::TS;

use crate::codec::{codec_enum, codec_struct};
use crate::hex::{Hex, ProcessNonce};
use crate::limits::LAYERS_MAX;
use crate::{
    Encryption, Fill, Forwarder, IoLimits, LayerTree, Parent, Rejection, ReservationPlan, Schedule,
    SpaceNeed, SweepStatus, Sweeps, WrappedKey,
};
use crate::{Fault, Kind};

/// A volume, the tombstone of a deleted one, or the reader of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct Volume {
    /// Assigned at creation, and never reused.
    pub id: VolumeId,
    /// The name of the volume, which is unique among active volumes. A reader is named
    /// `VOLUME@SNAPSHOT`, which is unique per peer.
    pub name: String,
    /// The virtual size, a multiple of the block size.
    pub size_bytes: u64,
    /// The logical block size in bytes that every front end advertises: 512 or 4096.
    pub block_size: u32,
    /// The policy that protects and places the volume.
    pub policy: PolicyId,
    /// Hashed with an extent's index to select the extent's PG.
    pub lineage: LineageId,
    /// The layers and snapshots.
    pub tree: LayerTree,
    /// The snapshot from which a clone or a reader takes the blocks that it lacks.
    pub parent: Option<Parent>,
    /// Set if the record only lets this peer attach the snapshot `parent`. It has no layers, rejects
    /// writes, and is removed when its attachment ends.
    pub reader: Option<PeerId>,
    /// The change of policy that is in progress, if any.
    #[serde(default)]
    pub conversion: Option<Conversion>,
    /// The encryption of the layers. A reader has that of its snapshot.
    #[serde(default)]
    pub encryption: Encryption,
    /// The volume's other key while a conversion changes its key: the new encryption until the head
    /// has finished its requests, and that of the old layer afterwards. It is absent otherwise.
    #[serde(default)]
    pub rekey: Option<Encryption>,
    /// The peer that runs the head of a detached volume, to cut a snapshot or to sweep layers, or the proxy
    /// head of a volume that a restricted client has attached. A restore has one while no attachment runs.
    pub job: Option<PeerId>,
    /// The progress of the merges and of the flatten, and whether they are paused.
    pub sweeps: Sweeps,
    /// The snapshot schedules, by ascending interval.
    pub schedules: Vec<Schedule>,
    /// Whether the volume is active or being deleted.
    pub state: VolumeState,
    /// When the volume was created, in ms of cluster time.
    pub created_ms: u64,
    /// The epoch and owner of the volume's head.
    pub head: Head,
    /// The newest attachment generation, which grows with each attach and detach.
    pub generation: u64,
    /// Whether several peers may attach the volume at once.
    pub shared: bool,
    /// Set while `shared` holds only for the two attachments of a live migration. It admits no third
    /// one, and the volume is exclusive again as soon as either ends.
    #[serde(default)]
    pub is_handing_over: bool,
    /// The current attachments, oldest first: at most one per peer, and one in all unless `shared`.
    pub attachments: Vec<Attachment>,
    /// The forwarder of each attachment that has ever had one.
    pub forwarders: Vec<Forwarder>,
    /// Fenced attachments whose writes may still land, until a head confirms that none can.
    pub fencing: Vec<Fenced>,
    /// Attachments that were taken over. Their devices return EIO until their peers detach them.
    pub fenced: Vec<Fenced>,
    /// Metadata by key, set by the operator or a volume driver.
    pub labels: BTreeMap<String, String>,
    /// The limits that override those of the policy.
    #[serde(default)]
    pub limits: IoLimits,
    /// The share of a busy disk, relative to other volumes; absent for the default.
    #[serde(default)]
    pub weight: Option<u16>,
    /// Whether the stores reserve space for all of its blocks.
    #[serde(default)]
    pub is_thick: bool,
    /// The reservation for a change that is about to be proposed.
    #[serde(default)]
    pub plan: Option<ReservationPlan>,
    /// Whether the stores compress the cold data of all of its layers.
    #[serde(default)]
    pub is_compressed: bool,
    /// How often the operator has asked to compress the volume at once, without waiting for its
    /// data to be cold.
    #[serde(default)]
    pub pack_requests: u64,
    /// Whether deleting the volume is refused.
    pub protected: bool,
    /// Set while the volume is in the recycle bin. It is still active, so its data keeps its
    /// redundancy, but it is named `NAME~ID` and can be neither used nor changed.
    pub recycled: Option<Recycled>,
    /// Whether the volume was deleted without its snapshots. It then stays named `NAME~ID`.
    #[serde(default)]
    pub keeps_snapshots: bool,
    /// Whether its reads use the cache of the peer that runs its head.
    #[serde(default)]
    pub is_cached: bool,
    /// Set if the volume is a clone, or a restore on demand, that is purged automatically.
    #[serde(default)]
    #[ts(optional = nullable)]
    pub expiry: Option<Expiry>,
    /// What the volume still lacks, while it serves clients during its restore.
    #[serde(default)]
    #[ts(optional = nullable)]
    pub fill: Option<Fill>,
}

/// The end of a clone's lifetime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct Expiry {
    /// When the lifetime was set, in ms of cluster time.
    pub set_ms: u64,
    /// The time from which the clone may be purged, in ms of cluster time.
    pub expires_ms: u64,
}

/// The stay of a deleted volume in the recycle bin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct Recycled {
    /// The name that the volume had.
    pub name: String,
    /// When the volume was deleted, in ms of cluster time.
    pub deleted_ms: u64,
    /// When the volume is purged automatically, in ms of cluster time.
    pub expires_ms: u64,
}

/// The move of a volume to another policy (`docs/internals/erasure-coding.md`, rules E16 to E19).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(tag = "phase", rename_all = "snake_case")]
pub enum Conversion {
    /// The head finishes its requests under the old policy. The change can still be cancelled.
    Draining {
        /// The new policy.
        policy: PolicyId,
    },
    /// The volume has the new policy, and its blocks are being copied from the old layer.
    Copying {
        /// The old policy.
        policy: PolicyId,
        /// The lineage of the old layer.
        lineage: LineageId,
        /// The old layer.
        layer: LayerId,
    },
    /// The change was cancelled after its copy had begun. The volume has the new policy until the step
    /// is `WritingBack`, and the old one from then on.
    Reversing {
        /// How far the reversal has come.
        step: ReversalStep,
        /// The other policy of the reversal: the one of the two that the volume does not have at
        /// this step.
        policy: PolicyId,
        /// The lineage of `layer`.
        lineage: LineageId,
        /// The layer that the volume has under the policy which it is leaving again.
        layer: LayerId,
    },
}

/// The steps in which a change of policy is reversed (rules E18 and E19).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum ReversalStep {
    /// The head frees the copies in the new layer, which then holds only what clients have changed.
    Unflattening,
    /// The head finishes its requests under the new policy.
    Draining,
    /// The old layer is the root again, and the head copies the changes into it.
    WritingBack,
}

impl Conversion {
    /// Returns the policy that is involved beside the volume's own.
    pub fn policy(self) -> PolicyId {
        match self {
            Self::Draining { policy } | Self::Copying { policy, .. } => policy,
            Self::Reversing { policy, .. } => policy,
        }
    }

    /// Returns the layer that is stored under [`Self::policy`], outside the volume's tree.
    pub fn old_layer(self) -> Option<LayerId> {
        self.source().map(|(_, layer)| layer)
    }

    /// Returns [`Self::old_layer`] with its lineage.
    pub fn source(self) -> Option<(LineageId, LayerId)> {
        match self {
            Self::Copying { lineage, layer, .. } | Self::Reversing { lineage, layer, .. } => {
                Some((lineage, layer))
            }
            Self::Draining { .. } => None,
        }
    }

    /// Returns whether the volume is still to be switched to [`Self::policy`].
    pub fn awaits_switch(self) -> bool {
        match self {
            Self::Draining { .. } => true,
            Self::Copying { .. } => false,
            Self::Reversing { step, .. } => step != ReversalStep::WritingBack,
        }
    }
}

/// The life cycle state of a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum VolumeState {
    /// The volume can be used.
    Active,
    /// The volume was deleted, but clones still depend on some of its snapshots.
    Retained,
    /// The volume is a tombstone, which is kept until its data has been purged.
    Deleting {
        /// The disks that have yet to purge it.
        purge: BTreeSet<DiskId>,
    },
}

/// The record of a volume's head, which orders its I/O (`docs/internals/protocol.md`, rule 1).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
#[ts(rename = "HeadRecord")]
pub struct Head {
    /// Incremented each time the head is taken. It is kept after a release, so no epoch is used
    /// twice.
    pub epoch: HeadEpoch,
    /// The current owner, unless the head was released or never taken.
    pub owner: Option<HeadOwner>,
}

/// The process that was granted a head.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct HeadOwner {
    /// The peer that runs the head.
    pub peer: PeerId,
    /// The data process that has taken the head.
    pub process: ProcessNonce,
    /// The attachment generation under which it was taken.
    pub generation: u64,
}

/// A peer's use of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[ts(rename = "AttachmentRecord")]
pub struct Attachment {
    /// The peer that exposes the volume.
    pub peer: PeerId,
    /// Identifies this attachment among those of the volume.
    pub generation: u64,
    /// The front end that exposes the volume.
    pub via: Via,
    /// Whether the device, and the volume's NBD and vhost-user exports on this peer, reject writes.
    /// The flag is ignored if the attachment has no device.
    pub read_only: bool,
    /// The number of device queues; 0 lets the peer choose.
    pub queues: u16,
    /// The boot of the host during which a transient attachment was made. Its peer ends it after
    /// the next boot.
    #[ts(optional = nullable)]
    pub boot: Option<Hex<16>>,
    /// Whether udev must not look for partitions, file systems or volume groups on the device.
    #[serde(default)]
    #[ts(as = "Option<bool>", optional)]
    pub no_probe: bool,
}

impl Attachment {
    /// Returns a lasting, writable attachment with the default settings.
    pub const fn new(peer: PeerId, generation: u64, via: Via) -> Self {
        Self { peer, generation, via, read_only: false, queues: 0, boot: None, no_probe: false }
    }

    /// Returns whether writes are rejected. The flag belongs to the device, so exports that outlive
    /// the device accept writes again.
    pub fn is_read_only(&self) -> bool {
        self.via != Via::Export && self.read_only
    }
}

/// The kind of device through which a peer exposes a volume, in addition to any exports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum Via {
    /// A ublk device.
    Ublk,
    /// A device of the kernel's NBD client.
    Nbd,
    /// No device; the volume is attached only for its exports.
    Export,
}

/// An attachment that was taken over and whose device has not been detached yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[ts(rename = "FencedAttachment")]
pub struct Fenced {
    /// The peer that has the device.
    pub peer: PeerId,
    /// The generation of the old attachment.
    pub generation: u64,
}

impl Volume {
    /// Returns whether the volume has all its data. This includes a volume in the recycle bin.
    pub fn is_active(&self) -> bool {
        self.state == VolumeState::Active
    }

    /// Returns whether the volume was deleted and nothing depends on it any more.
    pub fn is_tombstone(&self) -> bool {
        matches!(self.state, VolumeState::Deleting { .. })
    }

    /// Returns whether no peer has anything to do for the volume: it has no attachment, job, head
    /// or fenced device, and nothing to purge.
    pub fn is_idle(&self) -> bool {
        let is_used = !self.attachments.is_empty() || self.job.is_some();
        let has_remnants = self.head.owner.is_some() || !self.fenced.is_empty();
        !is_used && !has_remnants && !self.awaits_purge()
    }

    /// Returns whether the volume is a tombstone or has dropped layers.
    pub fn awaits_purge(&self) -> bool {
        self.is_tombstone() || !self.tree.dropped.is_empty()
    }

    /// Changes the disks that must purge the volume, or those of each dropped layer.
    pub(crate) fn update_purges(&mut self, mut change: impl FnMut(&mut BTreeSet<DiskId>)) {
        match &mut self.state {
            VolumeState::Deleting { purge } => change(purge),
            VolumeState::Active | VolumeState::Retained => {
                self.tree.update_purges(|_, purge| change(purge))
            }
        }
    }

    /// Returns whether the volume has `policy`, or is moving from or to it.
    pub fn uses_policy(&self, policy: PolicyId) -> bool {
        self.policy == policy
            || self.conversion.is_some_and(|conversion| conversion.policy() == policy)
    }

    /// Returns how far the reversal of a conversion has come, if there is one.
    pub fn reversal(&self) -> Option<ReversalStep> {
        match self.conversion {
            Some(Conversion::Reversing { step, .. }) => Some(step),
            _ => None,
        }
    }

    /// Returns whether the head must finish its requests, because the policy is about to change.
    pub fn is_draining(&self) -> bool {
        matches!(self.conversion, Some(Conversion::Draining { .. }))
            || self.reversal() == Some(ReversalStep::Draining)
    }

    /// Returns the space that the volume needs as it is.
    pub fn need(&self) -> SpaceNeed {
        SpaceNeed { size_bytes: self.size_bytes, policy: self.policy, replaces_top: false }
    }

    /// Iterates over the keys of the volume's own layers.
    pub fn keys(&self) -> impl Iterator<Item = &WrappedKey> {
        [&self.encryption].into_iter().chain(&self.rekey).filter_map(Encryption::key)
    }

    pub(crate) fn keys_mut(&mut self) -> impl Iterator<Item = &mut WrappedKey> {
        [&mut self.encryption].into_iter().chain(&mut self.rekey).filter_map(Encryption::key_mut)
    }

    /// Iterates over every layer of the volume that a store may hold.
    pub fn stored_layers(&self) -> impl Iterator<Item = LayerId> + '_ {
        self.tree.stored().chain(self.conversion.and_then(Conversion::old_layer))
    }

    /// Iterates over the layers that hold the volume's data, each with the policy that stores it.
    pub fn layers_in_use(&self) -> impl Iterator<Item = (LayerId, PolicyId)> + '_ {
        let old = self.conversion.and_then(|from| Some((from.old_layer()?, from.policy())));
        self.tree.live().map(|layer| (layer, self.policy)).chain(old)
    }

    /// Returns whether the disks must keep layers of it: it is neither a reader nor a tombstone.
    pub fn has_data(&self) -> bool {
        self.reader.is_none() && !self.is_tombstone()
    }

    /// Returns whether the volume depends on a backup that is fetched only as far as it is used.
    pub(crate) fn is_on_demand(&self) -> bool {
        self.fill.as_ref().is_some_and(|fill| fill.is_on_demand)
    }

    /// Returns the attachment of `peer`, if it has one.
    pub fn attachment_of(&self, peer: PeerId) -> Option<Attachment> {
        self.attachments.iter().find(|attachment| attachment.peer == peer).copied()
    }

    /// Checks that no peer has the volume attached.
    pub(crate) fn check_detached(&self) -> Result<(), Rejection> {
        let Some(&Attachment { peer, generation, .. }) = self.attachments.first() else {
            return Ok(());
        };
        Err(Rejection::Attached { volume: self.id, peer, generation })
    }

    /// Returns the attachment of another peer that keeps `peer` from attaching the volume.
    pub fn rival_of(&self, peer: PeerId) -> Option<Attachment> {
        let is_admitted =
            if self.is_handing_over { self.attachment_of(peer).is_some() } else { self.shared };
        self.attachments.iter().find(|attachment| attachment.peer != peer && !is_admitted).copied()
    }

    /// Returns the volume to one attachment at a time, if it was shared only for a handover.
    pub(crate) fn end_handover(&mut self) {
        if std::mem::take(&mut self.is_handing_over) {
            self.shared = false;
        }
    }

    /// Returns the generation under which `peer` may take the head, for an attachment or a job.
    pub fn generation_of(&self, peer: PeerId) -> Option<u64> {
        let job = || (self.job == Some(peer)).then_some(self.generation);
        self.attachment_of(peer).map(|attachment| attachment.generation).or_else(job)
    }

    /// Returns whether the volume's head has an owner, and the attachment or background job for
    /// which that owner runs it still exists.
    pub fn is_head_entitled(&self) -> bool {
        self.head.owner.is_some_and(|o| self.generation_of(o.peer) == Some(o.generation))
    }

    /// Returns the forwarder epoch of an attachment; 0 if it has never had a forwarder.
    pub fn forwarder_epoch(&self, generation: u64) -> u64 {
        self.forwarders.iter().find(|one| one.generation == generation).map_or(0, |one| one.epoch)
    }

    /// Returns the background task that the volume's head has to run next. A merge comes first,
    /// because it frees the space for which a flatten may be waiting (rule S17).
    pub fn next_sweep(&self) -> Option<SweepTask> {
        if let Some(step) = self.reversal() {
            return match step {
                _ if self.sweeps.copy.is_paused => None,
                ReversalStep::Unflattening => {
                    Some(SweepTask::Unflatten { root: self.tree.root()? })
                }
                ReversalStep::Draining => None,
                ReversalStep::WritingBack => Some(SweepTask::WriteBack { top: self.tree.top }),
            };
        }
        if !self.sweeps.merge.is_paused
            && let Some((upper, lower)) = self.tree.next_merge()
        {
            return Some(SweepTask::Merge { upper, lower });
        }
        let is_converting = self.conversion.and_then(Conversion::old_layer).is_some();
        let must_copy = (is_converting || self.is_flattening()) && !self.sweeps.copy.is_paused;
        if must_copy { Some(SweepTask::Flatten { root: self.tree.root()? }) } else { None }
    }

    /// Returns `sweeps` without the progress and the pause of work that has ended.
    pub(crate) fn remaining_sweeps(&self) -> Sweeps {
        let mut sweeps = self.sweeps;
        if sweeps.merge != SweepStatus::default() && self.tree.next_merge().is_none() {
            sweeps.merge = SweepStatus::default();
        }
        if self.conversion.is_none() && !self.is_flattening() {
            sweeps.copy = SweepStatus::default();
        }
        sweeps
    }

    fn is_flattening(&self) -> bool {
        self.parent.is_some_and(|parent| parent.is_flattening)
    }

    /// Ends the flatten. The blocks that were copied equal those of the parent, and stay.
    pub(crate) fn cancel_flatten(&mut self) {
        if let Some(parent) = &mut self.parent {
            parent.is_flattening = false;
        }
    }
}

pub(crate) fn check_not_recycled(volume: &Volume) -> Result<(), Rejection> {
    match volume.recycled {
        Some(_) => Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Recycled }),
        None => Ok(()),
    }
}

/// Checks that `head_epoch` is the current head, and that its own attachment has not ended.
pub(crate) fn check_head(volume: &Volume, head_epoch: HeadEpoch) -> Result<(), Rejection> {
    if volume.head.epoch != head_epoch {
        let expected = u64::from(head_epoch.0);
        let current = u64::from(volume.head.epoch.0);
        return Err(Rejection::Stale { what: Kind::Head, expected, current });
    }
    if volume.is_head_entitled() {
        Ok(())
    } else {
        Err(Rejection::Invalid { what: Kind::Head, fault: Fault::Basis })
    }
}

pub(crate) fn check_not_converting(volume: &Volume) -> Result<(), Rejection> {
    match volume.conversion {
        Some(_) => Err(Rejection::Invalid { what: Kind::Volume, fault: Fault::Converting }),
        None => Ok(()),
    }
}

pub(crate) fn check_room_for_layer(volume: &Volume) -> Result<(), Rejection> {
    if volume.tree.stored().count() < LAYERS_MAX {
        Ok(())
    } else {
        Err(Rejection::Limit { what: Kind::Layer, max: LAYERS_MAX as u64 })
    }
}

codec_struct!(Volume {
    id,
    name,
    size_bytes,
    block_size,
    policy,
    lineage,
    tree,
    parent,
    reader,
    conversion,
    encryption,
    rekey,
    job,
    sweeps,
    schedules,
    state,
    created_ms,
    head,
    generation,
    shared,
    is_handing_over,
    attachments,
    forwarders,
    fencing,
    fenced,
    labels,
    limits,
    weight,
    is_thick,
    plan,
    is_compressed,
    pack_requests,
    protected,
    recycled,
    keeps_snapshots,
    is_cached since 2,
    expiry since 6,
    fill since 6,
});
codec_struct!(Expiry { set_ms, expires_ms });
codec_struct!(Recycled { name, deleted_ms, expires_ms });
codec_enum!(VolumeState: u8 { 1 => Active, 2 => Deleting { purge }, 3 => Retained });
codec_enum!(Conversion: u8 {
    1 => Draining { policy },
    2 => Copying { policy, lineage, layer },
    23 since 2 => Reversing { step, policy, lineage, layer },
});
codec_enum!(ReversalStep: u8 { 1 => Unflattening, 2 => Draining, 3 => WritingBack });
codec_struct!(Head { epoch, owner });
codec_struct!(HeadOwner { peer, process, generation });
codec_struct!(Attachment { peer, generation, via, read_only, queues, boot, no_probe });
codec_enum!(Via: u8 { 1 => Ublk, 2 => Nbd, 3 => Export });
codec_struct!(Fenced { peer, generation });
