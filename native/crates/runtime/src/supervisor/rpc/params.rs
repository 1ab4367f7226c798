//! The parameters of the control requests (docs/internals/formats/control.md). Parsing is strict: an
//! unknown field or a missing required field is an error.

use std::path::PathBuf;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_meta::hex::ProposalId;
use shoal_meta::state::{Address, Command, DiskClass, Domains};

use crate::control::ControlError;

/// Parses the parameters of a request. Null counts as an empty object.
///
/// # Errors
/// `bad_request` if they do not match `T`.
pub fn parse<T: DeserializeOwned>(params: Value) -> Result<T, ControlError> {
    let params = if params.is_null() { Value::Object(Default::default()) } else { params };
    serde_json::from_value(params).map_err(|error| ControlError::bad_request(error.to_string()))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hello {
    pub protocol_min: u32,
    pub protocol_max: u32,
    #[allow(dead_code, reason = "it only serves to debug mixed versions")]
    pub client: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Init {
    pub name: String,
    pub peer_name: String,
    pub addresses: Vec<Address>,
    pub domains: Domains,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Token {
    pub ttl_ms: u64,
    pub addresses: Vec<Address>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Join {
    pub token: String,
    pub witness: bool,
    pub peer_name: String,
    pub addresses: Vec<Address>,
    pub domains: Domains,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Recover {
    /// The cluster's name, which guards against recovering the wrong cluster.
    pub name: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    pub disks: Vec<PathBuf>,
    /// The cluster's name. A dry run does not need it.
    pub name: Option<String>,
    pub dry_run: bool,
    pub peer_name: String,
    pub addresses: Vec<Address>,
    pub domains: Domains,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Propose {
    pub command: Command,
    pub proposal_id: ProposalId,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Probe {
    pub path: PathBuf,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddDisk {
    pub path: PathBuf,
    /// The size in bytes to which a file is extended.
    pub size: Option<u64>,
    pub class: DiskClass,
    pub wipe: bool,
    /// The disk holds a store of this cluster, which is kept.
    #[serde(default)]
    pub existing: bool,
    /// Most of a new file is only allocated, not written.
    #[serde(default)]
    pub reserve: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiskRef {
    pub disk_id: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CreateExport {
    pub volume: String,
    pub kind: shoal_meta::state::ExportKind,
    pub socket: Option<String>,
    /// Fences the attachment of any other peer that has the volume.
    pub takeover: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteExport {
    pub export_id: u64,
    pub force: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StateQuery {
    /// The tag of the state that the caller already has.
    pub known: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bench {
    pub volume: String,
    /// Measures writes, which destroys the volume's data.
    pub writes: bool,
    pub random: bool,
    pub block_bytes: u32,
    /// Requests in flight.
    pub depth: u32,
    pub seconds: u32,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StatusQuery {
    /// Includes the resyncs on other peers, which may take a second.
    #[serde(default)]
    pub elsewhere: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeRef {
    pub volume: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Attach {
    pub volume: String,
    pub via: String,
    pub read_only: bool,
    pub queues: Option<u16>,
    /// Fences the attachment of any other peer that has the volume.
    pub takeover: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Detach {
    pub volume: String,
    pub force: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limit {
    pub limit: usize,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shutdown {
    pub deadline_ms: u64,
}
