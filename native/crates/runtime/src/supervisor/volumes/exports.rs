//! Creates and deletes the NBD and vhost-user exports of this peer on request of the control process. Exports are
//! part of the cluster state, and [`Heads`] publishes them when it reconciles.

use std::collections::HashSet;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use shoal_control::{ControlError, Empty, ErrorCode, Responder, params, reply};
use shoal_meta::state::{
    Applied, AttachOptions, ClusterState, Command, Endpoint, ExportOwner, NameClaim, NameKind,
    Rights, Via, Volume,
};
use shoal_nbd::Bitmap;
use shoal_types::{LayerId, PeerId, VolumeId};

use super::heads::Clients;
use super::{Heads, export_sockets, generation_to_fence, vhost_sockets};
use crate::supervisor::context::ProposalResult;
use crate::supervisor::errors::{applied, no_cluster, unexpected_outcome};
use crate::supervisor::{Context, Event, Followup};
use crate::threads::io::fronts::nbd::{Aliases, ExportIds};

/// The results of the intermediate steps of an export request.
pub enum ExportEvent {
    /// The attempt to take the volume from another peer has completed.
    Claimed { export: NewExport, result: ProposalResult },
    /// The export with this ID exists, and the heads have followed that.
    Reconciled { export: NewExport, export_id: u64 },
}

/// A requested export, before it has been proposed to the cluster state.
pub struct NewExport {
    volume: VolumeId,
    command: Command,
    socket: String,
    responder: Responder<reply::CreatedExport>,
}

/// Handles `export.create`.
///
/// If another peer has the volume attached exclusively, or the attachment has options, this peer
/// attaches it first. With `takeover`, that
/// fences the other attachment. Without it, the leader accepts only once that peer's lease ends.
pub fn create(
    context: &Context,
    request: &params::CreateExportParams,
    responder: Responder<reply::CreatedExport>,
) {
    let Some(peer) = context.peer_id() else { return responder.answer(Err(no_cluster())) };
    let common = context.config.nbd_socket.display().to_string();
    let socket = request.socket.clone().unwrap_or_else(|| common.clone());
    // The checks of the endpoint precede the attachment, which may fence another peer.
    let checked = endpoint_for(context, request, &socket)
        .and_then(|endpoint| Ok((endpoint, context.find_volume(&request.volume)?)));
    let (endpoint, volume) = match checked {
        Ok(checked) => checked,
        Err(error) => return responder.answer(Err(error)),
    };
    let command = Command::CreateExport { volume, peer, endpoint, owner: ExportOwner::Operator };
    let export = NewExport { volume, command, socket, responder };

    let options = request.options;
    let has_options = options != AttachOptions::default();
    let must_attach =
        |v: &Volume| v.rival_of(peer).is_some() || (has_options && v.attachment_of(peer).is_none());
    if context.meta.read(|s| s.volumes().get(&volume).is_some_and(must_attach)) != Some(true) {
        return propose_export(context, export);
    }
    let takeover = generation_to_fence(context, volume, request.takeover);
    let via = Via::Export;
    let read_only = false;
    let queues = 0;
    let attach = Command::Attach { volume, peer, via, read_only, queues, takeover, options };
    context.propose(attach, move |result| ExportEvent::Claimed { export, result });
}

fn endpoint_for(
    context: &Context,
    request: &params::CreateExportParams,
    socket: &str,
) -> Result<Endpoint, ControlError> {
    let common = &context.config.nbd_socket;
    let path = Path::new(socket);
    match (request.kind, request.tls.clone()) {
        (params::ExportKind::VhostUser, None) if vhost_sockets::is_valid(context, path) => {
            Ok(Endpoint::VhostUser { path: socket.to_owned() })
        }
        (params::ExportKind::VhostUser, _) => Err(ControlError::bad_request(
            "a vhost-user export has a socket in vhost.d, and no TLS",
        )),
        (params::ExportKind::Nbd, _)
            if path != common && !export_sockets::is_private(context, path) =>
        {
            let message = format!("NBD exports of this peer are on {}", common.display());
            Err(ControlError::bad_request(message))
        }
        (params::ExportKind::Nbd, None) => Ok(Endpoint::NbdUnix { path: socket.to_owned() }),
        (params::ExportKind::Nbd, Some(params::TlsExportParams { address, access })) => {
            check_can_listen(context, &address)?;
            Ok(Endpoint::NbdTls { address, access, error: None })
        }
    }
}

fn check_can_listen(context: &Context, text: &str) -> Result<(), ControlError> {
    let address: SocketAddr =
        text.parse().map_err(|_| ControlError::bad_request(format!("invalid address {text}")))?;
    if context.exports.tls.table().listening.contains(&address) {
        return Ok(());
    }
    TcpListener::bind(address).map(drop).map_err(|error| {
        let message = format!("this peer cannot listen on {address}: {error}");
        ControlError::new(ErrorCode::Busy, message).with_next(
            "choose an address of this peer with a free port, or stop the program that uses the port",
        )
    })
}

pub fn handle(context: &Context, event: ExportEvent, heads: &Heads) {
    match event {
        ExportEvent::Claimed { export, result } => match applied(result) {
            Ok(_) => propose_export(context, export),
            Err(error) => export.responder.answer(Err(error)),
        },
        ExportEvent::Reconciled {
            export: NewExport { volume, socket, responder, .. },
            export_id,
        } => {
            let is_served = heads.is_exported(volume);
            responder.answer(Ok(reply::CreatedExport { export_id, socket, is_served }));
        }
    }
}

fn propose_export(context: &Context, export: NewExport) {
    context.propose(export.command.clone(), move |result| {
        let error = match applied(result) {
            Ok(Applied::Export { export: export_id, .. }) => {
                let finish =
                    Followup::follow_changes_then(ExportEvent::Reconciled { export, export_id });
                // The caller may connect right after the reply, even if this process has just started.
                return Followup::MarkCurrentThen(Box::new(finish.into()));
            }
            Ok(other) => unexpected_outcome(&other),
            Err(error) => error,
        };
        Followup::follow_changes_then(Event::Reply(export.responder.prepare(Err(error))))
    });
}

/// Handles `export.delete`. Deleting the last export of a volume that has no device also ends the
/// attachment.
pub fn delete(
    context: &Context,
    request: &params::DeleteExportParams,
    responder: Responder<Empty>,
    heads: &Heads,
) {
    let export = request.export_id;
    let find = |state: &ClusterState| {
        let found = state.exports().get(&export)?;
        Some((found.volume, matches!(found.endpoint, Endpoint::VhostUser { .. })))
    };
    let Some(Some((volume, is_vhost))) = context.meta.read(find) else {
        let error = ControlError::not_found(format!("there is no export {export}"));
        return responder.answer(Err(error));
    };
    // A virtual machine depends only on its own export, whereas NBD clients can use one of any kind.
    let count = |all: Clients| if is_vhost { all.nbd + all.vhost_user } else { all.nbd };
    let clients = if request.force { Some(0) } else { heads.count_clients(volume).map(count) };
    if clients != Some(0) {
        let are = if clients.is_some() { "are" } else { "may be" };
        let message = format!("clients {are} connected; disconnect them, or use --force");
        return responder.answer(Err(ControlError::new(ErrorCode::Busy, message)));
    }
    if !request.force
        && let Some(owner) = context.clients.other_owner(export, None)
    {
        let pid = owner.pid;
        let message =
            format!("process {pid} has the disk and may reconnect; stop it, or use --force");
        return responder.answer(Err(ControlError::new(ErrorCode::Busy, message)));
    }
    context.propose(Command::DeleteExport { export }, move |result| {
        let reply = responder.prepare(applied(result).map(|_| Empty {}));
        Followup::follow_changes_then(Event::Reply(reply))
    });
}

/// Returns the volume's properties as NBD clients see them, the aliases that they may use and the
/// IDs of its exports, or `None` if it does not exist.
pub fn describe(
    context: &Context,
    id: VolumeId,
) -> Option<(shoal_nbd::Export, Aliases, ExportIds)> {
    let export = |state: &ClusterState| {
        let volume = state.volumes().get(&id)?;
        let me = context.peer_id()?;
        let claim = state.volumes().nbd_claim(id)?;
        let blocks = match volume.block_size {
            512 => shoal_nbd::BlockSizes::BYTES,
            _ => shoal_nbd::BlockSizes::BLOCKS,
        };
        let export = shoal_nbd::Export {
            name: format!("{}~{}", claim.name, claim.owner),
            description: String::new(),
            size: volume.size_bytes,
            blocks,
            read_only: is_read_only(state, volume, me),
            bitmaps: bitmaps(state, volume).unwrap_or_default().into(),
        };
        Some((export, aliases(state, me, id, &claim), export_ids(context, state, id)))
    };
    context.meta.read(export).flatten()
}

/// Returns the IDs of the exports through which this peer serves a volume. The common socket serves
/// only transfers, and the exports that releases before 3.0 have put there.
fn export_ids(context: &Context, state: &ClusterState, volume: VolumeId) -> ExportIds {
    let me = context.peer_id().unwrap_or_default();
    let mut ids = ExportIds::default();
    let own = state.exports().of_attachment(volume, me);
    for export in own.filter(|export| export.owner == ExportOwner::Operator) {
        ids.all.push(export.id);
        if let Endpoint::NbdUnix { path } = &export.endpoint {
            let is_own = export_sockets::is_private(context, Path::new(path));
            let socket = if is_own { &mut ids.on_own_socket } else { &mut ids.on_common_socket };
            socket.get_or_insert(export.id);
        }
    }
    let oldest = ids.all.first().copied();
    let is_common = |endpoint: &Endpoint| match endpoint {
        Endpoint::NbdUnix { path } => !export_sockets::is_private(context, Path::new(path)),
        _ => false,
    };
    let mut all = state.exports().of_attachment(volume, me);
    ExportIds {
        is_off_common_socket: !all.any(|export| is_common(&export.endpoint)),
        // A handover shares a volume between two peers, but not between two processes of one.
        is_shared: state.volumes().get(&volume).is_some_and(|v| v.shared && !v.is_handing_over),
        on_common_socket: ids.on_common_socket.or(oldest),
        on_own_socket: ids.on_own_socket.or(oldest),
        ..ids
    }
}

/// Returns whether the exports of a volume on the peer `me` refuse writes.
pub fn is_read_only(state: &ClusterState, volume: &Volume, me: PeerId) -> bool {
    volume.reader.is_some()
        || state.peers().get(&me).is_some_and(|peer| peer.rights_on(volume) < Rights::Write)
        || volume.attachment_of(me).is_some_and(|attachment| attachment.is_read_only())
}

/// Returns the further names under which NBD clients may reach a volume. The empty name may have
/// meant any export, including one that is not served at the moment.
fn aliases(state: &ClusterState, me: PeerId, id: VolumeId, claim: &NameClaim) -> Aliases {
    let is_only_export = state.exports().on_peer(me).all(|one| one.volume == id);
    let is_of_another = |held: &NameClaim| held.kind == NameKind::Nbd && held != claim;
    Aliases {
        has_plain_name: !state.held_names().any(|held| held.conflicts_with(claim)),
        is_default: is_only_export && !state.held_names().any(is_of_another),
    }
}

/// Returns the snapshots with which the head of `volume` can compare it.
fn bitmaps(state: &ClusterState, volume: &Volume) -> Option<Vec<Bitmap>> {
    let (owner, top) = match volume.parent {
        Some(parent) if volume.reader.is_some() => {
            let owner = state.volumes().get(&parent.volume)?;
            (owner, owner.tree.snapshot(parent.snapshot)?.layer)
        }
        _ => (volume, volume.tree.top),
    };
    let tree = &owner.tree;
    let chain: HashSet<LayerId> = tree.down_from(top).collect();
    let bases = tree.sealed().filter(|one| chain.contains(&one.layer));
    let last_altered = state.last_snapshot_before_loss(owner.id);
    let bitmaps = bases.map(|one| Bitmap {
        name: one.name.clone(),
        snapshot: one.id,
        precedes_loss: one.id <= last_altered,
    });
    let origin = state.volumes().origin_of(owner).map(|one| Bitmap {
        name: Bitmap::ORIGIN.to_owned(),
        snapshot: one.id,
        precedes_loss: false,
    });
    Some(bitmaps.chain(origin).collect())
}
