//! `cluster.recover_from_disks`: restores the cluster from the newest backup on the given disks.
//! This peer becomes the only member of a new incarnation. The request is only valid on a peer that
//! belongs to no cluster, because a member recovers from its own state.

use std::path::PathBuf;

use shoal_control::{ControlError, ErrorCode, Responder, params, reply};
use shoal_meta::hex::Hex;
use shoal_meta::log_store::{DirLog, FsDir};
use shoal_meta::raft::bootstrap_recovered;
use shoal_meta::state::{ClusterState, NewPeer};
use shoal_types::PeerId;

use super::{RecoveryEvent, backup_selection};
use crate::os::clock;
use crate::supervisor::disks::state_backup::{self, DiskBackup};
use crate::supervisor::errors::{internal_error, io_error, meta_error, rejected};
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
}

impl DiskScan {
    fn read(paths: &[PathBuf]) -> Self {
        let mut scan = Self::default();
        for path in paths {
            match state_backup::read(path) {
                Ok(backup) => scan.found.push(backup),
                Err(error) => scan.unreadable.push(error.to_string()),
            }
        }
        scan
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
    context.spawn("read-backups", move || {
        let scan = DiskScan::read(&request.disks);
        RecoveryEvent::DisksRead { request, responder, scan }
    });
}

pub(super) fn on_disks_read(
    context: &Context,
    request: &params::RestoreClusterParams,
    responder: Responder<reply::RestoredCluster>,
    scan: &DiskScan,
) -> Followup {
    let state = match backup_selection::choose(&scan.found) {
        Ok(state) => state,
        Err(error) => {
            let message = [&[error.to_string()], &scan.unreadable[..]].concat().join("; ");
            responder.answer(Err(ControlError::new(ErrorCode::Refused, message)));
            return Followup::None;
        }
    };
    let summary = backup_selection::summarize(&scan.found, state, &scan.unreadable);
    if request.dry_run {
        responder.answer(Ok(summary));
        return Followup::None;
    }
    match restore(context, request, state, &scan.found) {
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
    found: &[DiskBackup],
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
    let dir = FsDir::open(files.meta_dir()).map_err(io_error)?;
    let mut log = DirLog::open(dir, state.cluster_id(), me.0);
    bootstrap_recovered(&mut log, &state, 0).map_err(io_error)?;
    for disk in backup_selection::registered(found, backup) {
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
