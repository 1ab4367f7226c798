//! Applies the commands for mirrors (`mirrors`) and for backups and restores (`backups`). This module
//! has what they share, and the checks by which other commands respect their volumes and snapshots.

mod backups;
mod mirrors;
mod verification;

use std::collections::BTreeSet;

use shoal_types::VolumeId;

use super::claims::Action;
use super::volumes::check_size;
use crate::hex::SnapshotIdentity;
use crate::state::limits::{CERTIFICATE_BYTES_MAX, EVENT_BYTES_MAX, EXPORTS_MAX};
use crate::state::{
    BackupJob, ClusterState, Encryption, ExportOwner, Fault, JobExport, JobStatus, Kind, Outcome,
    Rejection, Snapshot, VolumeCopy, member_identity,
};

type Checked<T = ()> = Result<T, Rejection>;

impl ClusterState {
    /// Checks that neither a mirror nor a backup job needs the snapshot.
    pub(super) fn check_no_hold(&self, id: VolumeId, snapshot: &Snapshot) -> Checked {
        let mirror = self.sites.mirror_of(id).filter(|mirror| {
            let index = mirror.volumes.iter().position(|one| *one == id).unwrap_or_default();
            mirror.state.held().any(|point| member_identity(point, index) == snapshot.identity)
        });
        let mut jobs = self.sites.backups.iter().filter(|job| job.volume == id);
        let (by, by_name) = match (mirror, jobs.find(|job| job.holds(snapshot.identity))) {
            (Some(mirror), _) => (Kind::Mirror, mirror.name.clone()),
            (None, Some(job)) => (Kind::Target, job.target.clone()),
            (None, None) => return Ok(()),
        };
        let name = format!("{}@{}", self.volumes[&id].name, snapshot.name);
        Err(Rejection::Reserved { what: Kind::Snapshot, name, by, by_name })
    }

    /// Removes the jobs of a volume that has been deleted.
    pub(super) fn forget_jobs_of(&mut self, id: VolumeId) {
        let jobs = self.sites.backups.iter().filter(|job| job.volume == id);
        let held: Vec<_> = jobs.flat_map(BackupJob::identities).collect();
        held.into_iter().for_each(|identity| self.release_snapshot(id, identity));
        self.sites.backups.retain(|job| job.volume != id);
        self.sites.restores.retain(|job| job.volume != id);
    }

    fn snapshot_with(&self, id: VolumeId, identity: SnapshotIdentity) -> Option<&Snapshot> {
        self.volumes.get(&id)?.tree.sealed().find(|one| one.identity == identity)
    }

    /// Changes when the snapshot with this identity expires, if it exists.
    fn change_expiry(
        &mut self,
        id: VolumeId,
        identity: SnapshotIdentity,
        change: impl Fn(Option<u64>) -> Option<u64>,
    ) {
        let snapshots = self.volumes.get_mut(&id).into_iter().flat_map(|v| &mut v.tree.snapshots);
        for snapshot in snapshots.filter(|one| one.identity == identity) {
            snapshot.expires_ms = change(snapshot.expires_ms);
        }
    }

    /// Lets a snapshot that a job no longer holds expire, unless it has an expiry already.
    fn release_snapshot(&mut self, id: VolumeId, identity: SnapshotIdentity) {
        let now_ms = self.time_ms;
        self.change_expiry(id, identity, |expiry| expiry.or(Some(now_ms)));
    }

    /// Creates all of the volumes, or none.
    fn create_copies(&mut self, all: &[VolumeCopy]) -> Checked<Vec<VolumeId>> {
        let mut names = BTreeSet::new();
        for copy in all {
            self.check_volume_name(&copy.name)?;
            check_size(copy.size_bytes)?;
            self.policy(copy.policy)?;
            self.check_key(copy.key.as_ref())?;
            check(Kind::Volume, Fault::BlockSize, matches!(copy.block_size, 512 | 4096))?;
            check(Kind::Volume, Fault::Count, names.insert(&copy.name))?;
        }
        self.check_room_for_volumes(all.len())?;
        self.check_quotas(|prefix| {
            all.iter().filter(|one| one.name.starts_with(prefix)).map(|one| one.size_bytes).sum()
        })?;
        let add = |one: &VolumeCopy| {
            let volume = self.add_volume(&one.name, one.size_bytes, one.block_size, one.policy);
            volume.encryption = Encryption::of(one.key);
            volume.id
        };
        Ok(all.iter().map(add).collect())
    }

    /// Makes `export` the only way to write to a reserved volume.
    fn export_for_job(&mut self, id: VolumeId, export: &JobExport) -> Outcome {
        self.changeable(id)?;
        self.check_claims(id, Action::RunJob)?;
        self.peer(export.peer)?;
        export.endpoint.check()?;
        if self.exports.len() >= EXPORTS_MAX {
            return Err(Rejection::Limit { what: Kind::Export, max: EXPORTS_MAX as u64 });
        }
        self.fence_job_exports(id);
        let owner = ExportOwner::Transfer { id: export.transfer, undo: None };
        Ok(self.add_export(id, export.peer, &export.endpoint, &owner))
    }

    /// Deletes a detached volume that a job has created and never completed.
    fn discard_incomplete(&mut self, id: VolumeId) {
        self.volume_mut(id).protected = false;
        self.delete_volume(id).expect("it has neither attachments nor snapshots");
    }

    /// Ends the attachment of a reserved volume, which only a job can have made.
    fn fence_job_exports(&mut self, id: VolumeId) {
        for held in self.volumes[&id].attachments.clone() {
            self.exports.retain(|_, export| export.volume != id);
            self.end_attachment(id, held.peer);
        }
    }
}

fn check(what: Kind, fault: Fault, is_valid: bool) -> Checked {
    if is_valid { Ok(()) } else { Err(Rejection::Invalid { what, fault }) }
}

fn check_room(what: Kind, count: usize, max: usize) -> Checked {
    if count < max { Ok(()) } else { Err(Rejection::Limit { what, max: max as u64 }) }
}

/// Checks the length of certificates and of encrypted credentials.
fn check_long_texts(what: Kind, ca: Option<&String>, sealed: &String) -> Checked {
    check(
        what,
        Fault::Text,
        ca.into_iter().chain([sealed]).all(|one| one.len() <= CERTIFICATE_BYTES_MAX),
    )
}

fn check_status(what: Kind, status: &JobStatus) -> Checked {
    let error = status.error.iter();
    let mut texts = error.flat_map(|one| one.next.iter().chain([&one.code, &one.message]));
    check(what, Fault::Text, texts.all(|text| text.len() <= EVENT_BYTES_MAX))
}
