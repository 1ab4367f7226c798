//! The entries of the cluster's event log, which the operator reads.

use serde::{Deserialize, Serialize};
use ts_rs::TS;

use crate::codec::{codec_enum, codec_struct};

/// An entry of the event log. The cluster retains the latest 1,000.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[ts(rename = "EventRecord")]
pub struct Event {
    /// A sequence number, starting at 1.
    pub id: u64,
    /// When the event was recorded, in ms of cluster time.
    pub time_ms: u64,
    /// How urgent the event is.
    pub severity: Severity,
    /// A stable identifier of the kind of event, such as `peer_added`.
    pub code: String,
    /// Text for the operator.
    pub message: String,
    /// The object concerned, such as `peer 3` or `volume 7`.
    pub subject: String,
}

/// The urgency of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Normal operation.
    Info,
    /// Something failed or is degraded, and the cluster is handling it.
    Warn,
    /// Data or availability is at risk, and the operator may need to act.
    Error,
}

codec_struct!(Event { id, time_ms, severity, code, message, subject });
codec_enum!(Severity: u8 { 1 => Info, 2 => Warn, 3 => Error });
