//! The control requests for iSCSI that need more than the cluster state's JSON view: sealing secrets,
//! reading and clearing reservations, and the status of a gateway.

use std::collections::BTreeSet;

use shoal_control::{ControlError, Empty, Responder, params, reply};
use shoal_meta::hex::Hex;
use shoal_meta::state::{ClusterState, Command, HostChap};
use shoal_scsi::{Registration, UnitRecord};
use shoal_types::{PeerId, VolumeId};

use super::secrets::{SEPARATOR, seal_for};
use crate::os::random;
use crate::supervisor::errors::{applied, no_cluster};
use crate::supervisor::{Context, Followup};
use crate::threads::io::IoMessage;
use crate::threads::io::fronts::iscsi;

/// The cluster level from which a host's record can say that discovery needs its secret.
const GUARDED_DISCOVERY_LEVEL: u32 = 5;

/// Handles `iscsi.seal`: encrypts a host's CHAP secrets for the peers that have an iSCSI portal.
pub fn seal(context: &Context, request: &params::SealParams) -> Result<HostChap, ControlError> {
    let parts: Vec<&str> =
        [&request.secret].into_iter().chain(&request.mutual_secret).map(String::as_str).collect();
    if parts.iter().any(|secret| secret.is_empty() || secret.contains(SEPARATOR)) {
        return Err(ControlError::bad_request("a secret must be one line of text"));
    }
    let secrets = parts.join(&SEPARATOR.to_string());
    let read = |state: &ClusterState| (state.iscsi().portals.clone(), state.level());
    let (portals, level) = context.meta.read(read).ok_or_else(no_cluster)?;
    Ok(HostChap {
        id: Hex(random::bytes()),
        guards_discovery: level >= GUARDED_DISCOVERY_LEVEL,
        is_mutual: request.mutual_secret.is_some(),
        copies: portals.iter().filter_map(|portal| seal_for(portal, &secrets)).collect(),
    })
}

/// Returns the SCSI reservations of a volume (its unit record) with their revision.
fn unit_record(context: &Context, volume: VolumeId) -> Result<(u64, UnitRecord), ControlError> {
    let stored = context.meta.read(|state| state.unit(volume).cloned()).ok_or_else(no_cluster)?;
    let stored =
        stored.ok_or_else(|| ControlError::not_found("the volume is not an iSCSI target"))?;
    // No gateway serves a record that it cannot decode, and clearing it is the way out.
    Ok((stored.revision, UnitRecord::decode(&stored.record).unwrap_or_default()))
}

/// Handles the request `iscsi.reservations`, which returns the SCSI reservations of a target.
pub fn reservations(
    context: &Context,
    volume: VolumeId,
) -> Result<reply::Reservations, ControlError> {
    let (_, record) = unit_record(context, volume)?;
    let describe = |one: &Registration| reply::RegisteredKey {
        key: Hex(one.key.to_be_bytes()),
        initiator: one.nexus.initiator.clone(),
        isid: Hex(one.nexus.isid),
        tag: one.nexus.tag,
        is_holder: record.is_held_by(one),
    };
    Ok(reply::Reservations {
        generation: record.generation,
        reservation_type: record.reservation.as_ref().map(|held| held.kind as u8),
        registrations: record.registrations.iter().map(describe).collect(),
        reserved_by: record.holder.as_ref().map(|holder| holder.nexus.initiator.clone()),
    })
}

/// Handles `iscsi.clear`. The record of an enabled target changes only under the lock of its volume
/// (rule G11), which a gateway has to request. Returns the PRgeneration to send to the other gateways.
pub fn clear(context: &Context, volume: VolumeId, responder: Responder<Empty>) -> Option<u32> {
    let (expected, record) = match unit_record(context, volume) {
        Ok(found) => found,
        Err(error) => {
            responder.answer(Err(error));
            return None;
        }
    };
    let is_enabled = |state: &ClusterState| state.iscsi().target(volume).map(|one| one.is_enabled);
    if context.meta.read(is_enabled).flatten() == Some(true) {
        clear_locally(context, volume, record.generation);
        responder.answer(Ok(Empty {}));
        return Some(record.generation);
    }
    let record = record.cleared().encode().to_vec();
    context
        .propose(Command::CommitUnit { volume, expected, author: None, record }, move |result| {
            Followup::reconcile_and_reply(responder, applied(result).map(|_| Empty {}))
        });
    None
}

/// Tells this peer's iSCSI gateway to clear the reservations of a volume, if it serves that volume.
pub fn clear_locally(context: &Context, volume: VolumeId, generation: u32) {
    if let Some(place) = context.targets.place_of(volume) {
        let message = iscsi::clear_reservations(place.port, generation);
        context.io_threads[place.thread].send(IoMessage::Front(message));
    }
}

/// Returns the other peers that serve a volume to hosts, over iSCSI or over NBD with TLS.
pub fn other_servers(context: &Context, volume: VolumeId) -> BTreeSet<PeerId> {
    let servers = context.meta.read(|state| {
        let gateways = state.iscsi().target(volume).into_iter().flat_map(|one| &one.gateways);
        let exports = state.tls_exports().filter(|(export, ..)| export.volume == volume);
        let all = gateways.map(|one| one.peer).chain(exports.map(|(export, ..)| export.peer));
        all.filter(|peer| Some(*peer) != context.peer_id()).collect()
    });
    servers.unwrap_or_default()
}

/// Returns what this peer does for the hosts of a volume, which never has both kinds of export.
pub fn local_status(context: &Context, volume: VolumeId) -> reply::GatewayStatus {
    let tls = &context.exports.tls;
    reply::GatewayStatus {
        peer: context.peer_id().unwrap_or_default(),
        is_serving: context.targets.place_of(volume).is_some() || tls.is_serving(volume),
        sessions: [context.targets.sessions_of(volume), tls.sessions_of(volume)].concat(),
    }
}

/// Returns the reply to `iscsi.status`, given the statuses of the other gateways.
pub fn target_status(
    context: &Context,
    volume: VolumeId,
    others: impl Iterator<Item = reply::GatewayStatus>,
) -> Result<reply::TargetStatus, ControlError> {
    let designator = |state: &ClusterState| Hex(super::designator(state, volume));
    Ok(reply::TargetStatus {
        designator: context.meta.read(designator).ok_or_else(no_cluster)?,
        gateways: others.chain([local_status(context, volume)]).collect(),
    })
}
