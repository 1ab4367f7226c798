//! Decides whether a volume is in use. A [`Claim`] is anything that holds a volume, an [`Action`] is
//! what a command does to one, and one table says which claims rule out which action.
//!
//! A new kind of export or job adds its claim here, instead of a check to each command that it affects.

use shoal_types::VolumeId;

use crate::apply::handlers::Claims;
use crate::{Fault, InPlaceRestore, Kind, MirrorRole, Rejection, Volume};

/// A use or protection of a volume that rules out some actions on it.
#[derive(Clone, Copy, Debug)]
enum Claim {
    /// A peer serves the volume, through a device or any kind of export.
    Attachment,
    /// The volume is an iSCSI target, which may be disabled.
    Target,
    /// The volume's iSCSI gateways attach it by themselves, so its hosts continue even if it is
    /// detached now.
    EnabledTarget,
    /// The volume belongs to a share or an NVMe export, which may be disabled.
    Service,
    /// The owner of its share or NVMe export attaches it by itself.
    EnabledService,
    /// The volume belongs to a mirror, in any role.
    Mirror,
    /// The volume belongs to a mirror on a side that is not the primary.
    Secondary,
    /// A backup is being restored into it.
    Restore,
    /// A restore is working on it, other than on demand.
    RunningRestore,
    /// A restore keeps it from its clients.
    ExclusiveRestore,
    /// The operator has protected it from deletion.
    Protection,
}

/// What a command is about to do to a volume.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    /// The command attaches the volume for clients, by any means.
    Serve,
    /// The command attaches the volume other than through its iSCSI gateways, or makes it
    /// exclusive.
    BypassTarget,
    /// The command exports the volume other than through its service, shares it or renames it.
    BypassService,
    CreateTarget,
    CreateService,
    /// The command enables the volume's iSCSI target, share or NVMe export.
    EnableExport,
    DeleteService,
    /// The command changes the volume's size or its snapshots on the operator's behalf.
    Modify,
    /// The command reduces the volume's size.
    Shrink,
    /// The command replaces the volume's content by that of a snapshot.
    RollBack,
    /// The operator asks for a rollback, which also ends a restore on demand.
    Revert,
    /// The command deletes the new volume of a restore that is cancelled.
    UndoRestore,
    /// The command discards everything that was written to a clone.
    Reset,
    /// The command takes the volume from its clients, so that a restore can write to it.
    RestoreInPlace,
    CreateMirror,
    /// The command takes the volume from its clients, so that its mirror can write to it.
    Demote,
    /// The command completes the recovery point that the volume's mirror has received.
    CommitPoint,
    Recycle,
    Delete,
}

impl Action {
    /// Returns the claims that rule the action out. The first one that the volume has determines the
    /// rejection, so a change of the order needs a new cluster level.
    fn conflicts(self) -> &'static [Claim] {
        use Claim::*;
        match self {
            Self::Serve | Self::EnableExport => &[Secondary, ExclusiveRestore],
            Self::Modify => &[Secondary, Restore],
            Self::Revert => &[Secondary, RunningRestore],
            Self::UndoRestore => &[Target, Service],
            Self::BypassTarget => &[Target],
            Self::BypassService => &[Service],
            Self::CreateTarget => &[Secondary, ExclusiveRestore, Service],
            Self::CreateService => &[Secondary, ExclusiveRestore, Target, Service, Attachment],
            Self::DeleteService | Self::CommitPoint => &[Attachment],
            Self::Shrink => &[Mirror, Restore, EnabledTarget, Service, Attachment],
            Self::RollBack | Self::Demote => &[Attachment, EnabledTarget, EnabledService],
            Self::Reset => {
                &[Mirror, Restore, Protection, Attachment, EnabledTarget, EnabledService]
            }
            Self::RestoreInPlace => &[Mirror, Restore, Attachment, EnabledTarget, EnabledService],
            Self::CreateMirror => &[Mirror, Restore],
            Self::Recycle => &[Mirror, RunningRestore, Target, Service, Protection, Attachment],
            Self::Delete => &[Mirror, Target, Service, Protection, Attachment],
        }
    }
}

impl Claims<'_> {
    /// Checks that nothing holds the volume in a way that rules out `action`. A volume that does not
    /// exist has no claims.
    pub(crate) fn check_claims(&self, id: VolumeId, action: Action) -> Result<(), Rejection> {
        let Some(volume) = self.volumes.get(&id) else { return Ok(()) };
        let mut conflicts = action.conflicts().iter();
        conflicts.find_map(|claim| self.find_claim(volume, *claim)).map_or(Ok(()), Err)
    }

    /// Returns the rejection that names the claim, if the volume has it.
    fn find_claim(&self, volume: &Volume, claim: Claim) -> Option<Rejection> {
        let id = volume.id;
        let invalid = |fault| Rejection::Invalid { what: Kind::Volume, fault };
        let reserved = |by, by_name: &String| Rejection::Reserved {
            what: Kind::Volume,
            name: volume.name.clone(),
            by,
            by_name: by_name.clone(),
        };
        match claim {
            Claim::Attachment => volume.check_detached().err(),
            Claim::Target => self.iscsi.target(id).map(|_| invalid(Fault::IscsiTarget)),
            Claim::EnabledTarget => {
                self.iscsi.target(id)?.is_enabled.then(|| invalid(Fault::IscsiTarget))
            }
            Claim::Service => self.services.service_of(id).map(|_| invalid(Fault::Service)),
            Claim::EnabledService => {
                self.services.service_of(id)?.settings.is_enabled.then(|| invalid(Fault::Service))
            }
            Claim::Mirror => Some(reserved(Kind::Mirror, &self.sites.mirror_of(id)?.name)),
            Claim::Secondary => {
                let mirror = self.sites.mirror_of(id)?;
                let is_primary = mirror.state.role == MirrorRole::Primary;
                (!is_primary).then(|| reserved(Kind::Mirror, &mirror.name))
            }
            Claim::Restore | Claim::RunningRestore | Claim::ExclusiveRestore => {
                let job =
                    self.sites.restores.iter().find(|job| job.volume == id && !job.is_done)?;
                let is_saved = |plan: &InPlaceRestore| {
                    self.volumes.snapshot_with(id, plan.saved.identity).is_some()
                };
                let is_serving =
                    volume.fill.is_some() && job.in_place.as_ref().is_none_or(is_saved);
                let applies = match claim {
                    Claim::ExclusiveRestore => !is_serving,
                    Claim::RunningRestore => !(is_serving && volume.is_on_demand()),
                    _ => true,
                };
                applies.then(|| reserved(Kind::Restore, &job.source.snapshot))
            }
            Claim::Protection => volume.protected.then(|| invalid(Fault::Protected)),
        }
    }
}
