//! The results of the methods for iSCSI targets.

use serde::{Deserialize, Serialize};
use shoal_meta::hex::Hex;
use shoal_types::PeerId;
use ts_rs::TS;

/// The status of an iSCSI target on each of its gateways that has replied.
#[derive(Clone, Debug, Serialize, TS)]
pub struct TargetStatus {
    /// The NAA designator by which initiators recognize the volume.
    pub designator: Hex<16>,
    /// The status of each of those gateways.
    pub gateways: Vec<GatewayStatus>,
}

/// What one gateway does for a target.
#[derive(Clone, Debug, Serialize, Deserialize, TS)]
pub struct GatewayStatus {
    /// The gateway's peer.
    pub peer: PeerId,
    /// Whether the gateway accepts logins.
    pub is_serving: bool,
    /// The iSCSI sessions of the gateway, oldest first.
    pub sessions: Vec<IscsiSession>,
}

/// An initiator that is logged in.
#[derive(Clone, Debug, Serialize, Deserialize, TS)]
pub struct IscsiSession {
    /// The iSCSI name of the initiator.
    pub initiator: String,
    /// The initiator's session ID.
    pub isid: Hex<6>,
    /// The address and port from which it has connected.
    pub source: String,
    /// When it logged in, in ms since the Unix epoch on the gateway's clock.
    pub since_ms: u64,
}

/// The SCSI reservations of a volume.
#[derive(Clone, Debug, Serialize, TS)]
pub struct Reservations {
    /// The SCSI PRgeneration, which counts the changes of the registrations.
    pub generation: u32,
    /// The type code of the persistent reservation, if there is one.
    pub reservation_type: Option<u8>,
    /// The registered keys.
    pub registrations: Vec<RegisteredKey>,
    /// The initiator that holds a RESERVE(6), if one does.
    pub reserved_by: Option<String>,
}

/// A registration for persistent reservations.
#[derive(Clone, Debug, Serialize, TS)]
pub struct RegisteredKey {
    /// The key, most significant byte first.
    pub key: Hex<8>,
    /// The iSCSI name of the initiator.
    pub initiator: String,
    /// The initiator's session ID.
    pub isid: Hex<6>,
    /// The portal group tag of the gateway, or 0 for all gateways.
    pub tag: u16,
    /// Whether this registration holds the persistent reservation.
    pub is_holder: bool,
}
