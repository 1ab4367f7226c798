//! The records that only shared volumes and fencing need (`docs/internals/shared-volumes.md`).

use serde::{Deserialize, Serialize};
use ts_rs::TS;

use crate::codec::{codec_enum, codec_struct};

/// The forwarder of an attachment, which sends its requests to the volume's head (rule B1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[ts(rename = "ForwarderRecord")]
pub struct Forwarder {
    /// The generation of the attachment.
    pub generation: u64,
    /// Incremented at each start and stop, so that it identifies one run.
    pub epoch: u64,
    /// Whether it may still resend writes, so that a new head has to wait for it (rule B5).
    pub is_running: bool,
}

/// The reason why an attachment is fenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum FenceReason {
    /// The operator or a cluster manager requested it.
    Ordered,
    /// Others wait for the attachment, and its peer's lease is over. The leader verifies the lease.
    LeaseOver,
    /// Others have waited for the attachment for too long.
    Unresponsive,
}

codec_struct!(Forwarder { generation, epoch, is_running });
codec_enum!(FenceReason: u8 { 1 => Ordered, 2 => LeaseOver, 3 => Unresponsive });
