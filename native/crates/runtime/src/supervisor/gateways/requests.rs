//! The control requests for iSCSI that need more than the cluster state's JSON view: sealing secrets,
//! reading and clearing reservations, and the status of a gateway.

use shoal_control::{ControlError, Empty, Responder, params, reply};
use shoal_meta::hex::Hex;
use shoal_meta::state::{ClusterState, Command, HostChap};
use shoal_scsi::{Registration, UnitRecord};
use shoal_types::VolumeId;

use super::secrets::{SEPARATOR, seal_for};
use crate::os::random;
use crate::supervisor::errors::{applied, no_cluster};
use crate::supervisor::{Context, Followup};

/// Handles `iscsi.seal`.
pub fn seal(context: &Context, request: &params::SealParams) -> Result<HostChap, ControlError> {
    let parts: Vec<&str> =
        [&request.secret].into_iter().chain(&request.mutual_secret).map(String::as_str).collect();
    if parts.iter().any(|secret| secret.is_empty() || secret.contains(SEPARATOR)) {
        return Err(ControlError::bad_request("a secret must be one line of text"));
    }
    let secrets = parts.join(&SEPARATOR.to_string());
    let portals =
        context.meta.read(|state| state.iscsi().portals.clone()).ok_or_else(no_cluster)?;
    Ok(HostChap {
        id: Hex(random::bytes()),
        is_mutual: request.mutual_secret.is_some(),
        copies: portals.iter().filter_map(|portal| seal_for(portal, &secrets)).collect(),
    })
}

/// Returns the revision and the contents of a unit record.
fn unit_record(context: &Context, volume: VolumeId) -> Result<(u64, UnitRecord), ControlError> {
    let stored = context.meta.read(|state| state.unit(volume).cloned()).ok_or_else(no_cluster)?;
    let stored =
        stored.ok_or_else(|| ControlError::not_found("the volume is not an iSCSI target"))?;
    // No gateway serves a record that it cannot decode, and clearing it is the way out.
    Ok((stored.revision, UnitRecord::decode(&stored.record).unwrap_or_default()))
}

/// Handles `iscsi.reservations`.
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

/// Handles `iscsi.clear`. It needs no lock, because it forbids no request that is running.
pub fn clear(context: &Context, volume: VolumeId, responder: Responder<Empty>) {
    let (expected, record) = match unit_record(context, volume) {
        Ok((revision, record)) => (revision, record.cleared().encode().to_vec()),
        Err(error) => return responder.answer(Err(error)),
    };
    context
        .propose(Command::CommitUnit { volume, expected, author: None, record }, move |result| {
            Followup::reconcile_and_reply(responder, applied(result).map(|_| Empty {}))
        });
}

/// Returns what this peer does for a target.
pub fn local_status(context: &Context, volume: VolumeId) -> reply::GatewayStatus {
    reply::GatewayStatus {
        peer: context.peer_id().unwrap_or_default(),
        is_serving: context.targets.is_serving(volume),
        sessions: context.targets.sessions_of(volume),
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
