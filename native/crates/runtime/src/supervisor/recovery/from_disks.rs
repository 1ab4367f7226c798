//! `cluster.recover_from_disks`: restores the cluster from the newest backup on the given disks.
//! This peer becomes the only member of a new incarnation. The request is only valid on a peer that
//! belongs to no cluster, because a member recovers from its own state.

use std::path::PathBuf;

use shoal_control::{ControlError, ErrorCode, Responder, params, reply};
use shoal_keys::Key;
use shoal_meta::hex::Hex;
use shoal_meta::local;
use shoal_meta::log_store::{DirLog, FsDir};
use shoal_meta::raft::bootstrap_recovered;
use shoal_meta::state::{ClusterState, NewPeer};
use shoal_types::PeerId;

use super::{RecoveryEvent, backup_selection};
use crate::os::clock;
use crate::supervisor::disks::state_backup::{self, BackupError, DiskBackup, version_of};
use crate::supervisor::errors::{internal_error, io_error, meta_error, rejected};
use crate::supervisor::keys::requests as keys;
use crate::supervisor::membership::credentials;
use crate::supervisor::peer_files::generate_key;
use crate::supervisor::{Context, Followup};
use crate::threads::meta::MetaError;

/// What was read from the disks that the operator named.
#[derive(Default)]
pub struct DiskScan {
    found: Vec<DiskBackup>,
    /// A message for each disk that holds no readable store.
    unreadable: Vec<String>,
    /// The cluster keys that the operator has given, and those that this peer still has.
    keys: Vec<Key>,
}

impl DiskScan {
    fn read(paths: &[PathBuf], keys: Vec<Key>) -> Self {
        let mut scan = Self { keys, ..Self::default() };
        for path in paths {
            match state_backup::read(path, &scan.keys) {
                Ok(backup) => scan.found.push(backup),
                Err(error) => scan.unreadable.push(error.to_string()),
            }
        }
        scan
    }

    /// Checks that the keys open the newest state, and the volumes and disks of `state`.
    fn check_keys(&self, state: &ClusterState) -> Result<(), ControlError> {
        let hides_newer = |error: &&BackupError| error.hides_newer_than(version_of(state));
        let mut errors = self.found.iter().filter_map(|disk| disk.state.as_ref().err());
        let held = self.keys.iter().map(|key| Hex(key.id())).collect();
        let is_locked = |key| local::unwrap_path(state, key, &held).is_none();
        let needed = match errors.find(hides_newer) {
            Some(BackupError::Locked(id, _)) => Some(*id),
            _ if state.wrapped_keys().any(is_locked) => state.keys().current,
            _ => None,
        };
        let Some(id) = needed else { return Ok(()) };
        let message =
            format!("this cluster's encrypted data needs the recovery file of the key {id}");
        let next = "add --recovery-file FILE, or --without-keys to restore only the rest";
        Err(ControlError::new(ErrorCode::Refused, message).with_next(next))
    }
}

/// Validates the request and reads the disks on a worker thread.
pub fn start(
    context: &Context,
    request: params::RestoreClusterParams,
    responder: Responder<reply::RestoredCluster>,
) {
    if context.peer_id().is_some() {
        let message = "this peer belongs to a cluster and has its state: use 'shoal cluster \
                       recover' without --from-disks";
        return responder.answer(Err(ControlError::new(ErrorCode::Exists, message)));
    }
    let keys = match request.keys.iter().map(keys::parse).collect::<Result<Vec<_>, _>>() {
        Ok(given) => [given, context.keys.all()].concat(),
        Err(error) => return responder.answer(Err(error)),
    };
    context.spawn("read-backups", move || {
        let scan = DiskScan::read(&request.disks, keys);
        RecoveryEvent::DisksRead { request, responder, scan }
    });
}

pub(super) fn on_disks_read(
    context: &Context,
    request: &params::RestoreClusterParams,
    responder: Responder<reply::RestoredCluster>,
    scan: &DiskScan,
) -> Followup {
    let state = match backup_selection::choose_to_restore(&scan.found) {
        Ok(state) => state,
        Err(error) => {
            let message = [&[error.to_string()], &scan.unreadable[..]].concat().join("; ");
            responder.answer(Err(ControlError::new(ErrorCode::Refused, message)));
            return Followup::None;
        }
    };
    if let (Err(error), false) = (scan.check_keys(state), request.without_keys) {
        responder.answer(Err(error));
        return Followup::None;
    }
    let summary = backup_selection::summarize(&scan.found, state, &scan.unreadable);
    if request.dry_run {
        responder.answer(Ok(summary));
        return Followup::None;
    }
    match restore(context, request, state, scan) {
        Ok(peer) => Followup::reconcile_then(RecoveryEvent::Entered { responder, summary, peer }),
        Err(error) => {
            responder.answer(Err(error));
            Followup::None
        }
    }
}

/// Writes this peer's files and returns its new ID. The cluster file comes last: without it, the
/// peer belongs to no cluster, and an interrupted restore can simply be repeated.
fn restore(
    context: &Context,
    request: &params::RestoreClusterParams,
    backup: &ClusterState,
    scan: &DiskScan,
) -> Result<PeerId, ControlError> {
    if request.name.as_deref() != Some(backup.name()) {
        let message = format!("these disks belong to the cluster named {}", backup.name());
        return Err(ControlError::bad_request(message));
    }
    let files = &context.files;
    let identity = files.identity().map_err(internal_error)?;
    let authority = generate_key().map_err(internal_error)?;
    let peer = NewPeer {
        name: request.peer_name.clone(),
        public_key: Hex(identity.public().0),
        addresses: request.addresses.clone(),
        domains: request.domains.clone(),
        witness: false,
        client: false,
    };
    let restored =
        backup.clone().restore_from_disks(peer, Hex(authority.public().0), clock::wall_ms());
    let (state, me) = restored.map_err(|rejection| rejected(&rejection))?;

    // Files from an interrupted `cluster init` or restore belong to no cluster.
    files.forget_cluster().map_err(io_error)?;
    files.replace_authority(&authority).map_err(internal_error)?;
    for key in scan.keys.iter().filter(|key| state.keys().in_use().any(|id| id.0 == key.id())) {
        context.keys.store(key.clone()).map_err(io_error)?;
    }
    let dir = FsDir::open(files.meta_dir()).map_err(io_error)?;
    let mut log = DirLog::open(dir, state.cluster_id(), me.0);
    bootstrap_recovered(&mut log, &state, 0).map_err(io_error)?;
    for disk in backup_selection::registered(&scan.found, backup) {
        files.add_disk(disk.identity.disk, &disk.path).map_err(io_error)?;
    }
    let file = credentials::self_signed(&state, me, &identity, &authority);
    credentials::enter_cluster(context, &file).map_err(internal_error)?;
    Ok(me)
}

/// Builds the reply from the summary and the result of the read barrier.
pub(super) fn reply(
    context: &Context,
    mut summary: reply::RestoredCluster,
    peer: PeerId,
    barrier: &Result<(), MetaError>,
) -> Result<reply::RestoredCluster, ControlError> {
    barrier.as_ref().map_err(meta_error)?;
    summary.incarnation =
        context.meta.read(ClusterState::incarnation).unwrap_or(summary.incarnation);
    summary.peer_id = Some(peer);
    Ok(summary)
}
