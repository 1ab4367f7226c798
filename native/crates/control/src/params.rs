//! The parameters of the control methods. Unknown fields are rejected. The table in `method.rs`
//! assigns these types to the methods.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use shoal_meta::hex::{Hex, ProposalId};
use shoal_meta::state::{Address, AttachOptions, Command, DiskClass, Domains, WrappedKey};
use shoal_types::{DiskId, LayerId, PolicyId, VolumeId};
use ts_rs::TS;

/// The parameters of `hello`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct HelloParams {
    /// The lowest protocol version that the client speaks.
    pub protocol_min: u32,
    /// The highest protocol version that the client speaks.
    pub protocol_max: u32,
    /// The name of the client, for debugging.
    pub client: String,
}

/// The parameters of `cluster.claimed`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct ClaimedParams {
    /// The generation of the tie-break, as in the event `claim.wanted`.
    pub generation: u64,
    /// The tie-breaker, as in the event `claim.wanted`.
    pub breaker: shoal_meta::state::TieBreaker,
    /// The peer that has won, according to the tie-breaker's record.
    pub winner: shoal_types::PeerId,
}

/// The parameters of `cluster.init`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct InitClusterParams {
    /// The name of the new cluster.
    pub name: String,
    /// The name of this peer.
    pub peer_name: String,
    /// The addresses at which other peers reach this one.
    pub addresses: Vec<Address>,
    /// The rack and zone of this peer.
    pub domains: Domains,
}

/// The parameters of `cluster.token`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct CreateTokenParams {
    /// How long the token is valid, in milliseconds.
    pub ttl_ms: u64,
    /// The addresses of this peer, which the joining peer may contact.
    pub addresses: Vec<Address>,
    /// The grants of a restricted client. If they are present, the token admits such a client.
    #[serde(default)]
    #[ts(optional)]
    pub grants: Option<Vec<shoal_meta::state::Grant>>,
}

/// The parameters of `cluster.join`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct JoinClusterParams {
    /// A token from `cluster.token`.
    pub token: String,
    /// Whether this peer joins as a diskless voter.
    pub witness: bool,
    /// Whether this peer joins as a client, which has no disks and never votes.
    pub client: bool,
    /// The name of this peer.
    pub peer_name: String,
    /// The addresses at which other peers reach this one.
    pub addresses: Vec<Address>,
    /// The rack and zone of this peer.
    pub domains: Domains,
}

/// The parameters of `cluster.recover`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct RecoverClusterParams {
    /// The name of the cluster, which guards against recovering the wrong one.
    pub name: String,
    /// Whether to report what is present without recovering the cluster.
    #[serde(default)]
    #[ts(as = "Option<bool>", optional)]
    pub dry_run: bool,
    /// Whether to recover although a volume needs an absent disk.
    #[serde(default)]
    #[ts(as = "Option<bool>", optional)]
    pub allow_data_loss: bool,
}

/// The parameters of `cluster.recover_from_disks`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct RestoreClusterParams {
    /// The paths of the disks to read.
    pub disks: Vec<PathBuf>,
    /// The name of the cluster, as a confirmation. A dry run does not need it.
    pub name: Option<String>,
    /// Whether to report what the disks hold without restoring the cluster.
    pub dry_run: bool,
    /// The name of this peer.
    pub peer_name: String,
    /// The addresses at which other peers reach this one.
    pub addresses: Vec<Address>,
    /// The rack and zone of this peer.
    pub domains: Domains,
    /// The contents of recovery files.
    #[serde(default)]
    #[ts(as = "Option<Vec<KeyText>>", optional)]
    pub keys: Vec<KeyText>,
    /// Whether to restore the cluster although its encrypted volumes and disks stay locked.
    #[serde(default)]
    #[ts(as = "Option<bool>", optional)]
    pub without_keys: bool,
    /// Whether to discard data that is newer than the state of a recovered cluster.
    #[serde(default)]
    #[ts(as = "Option<bool>", optional)]
    pub allow_data_loss: bool,
}

/// A secret key as text, such as the content of a recovery file. It is never printed.
#[derive(Clone, Deserialize, TS)]
pub struct KeyText(pub String);

impl std::fmt::Debug for KeyText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("KeyText(..)")
    }
}

/// The parameters of `key.set` and `key.import`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct AddKeyParams {
    /// The cluster key.
    pub key: KeyText,
}

/// The parameters of `cluster.announce_authority`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct AnnounceAuthorityParams {
    /// The Ed25519 seed of the next authority, as 64 hexadecimal digits.
    pub seed: KeyText,
    /// The new authority's certificate for the remote API, in PEM format.
    pub ca: String,
}

/// The parameters of `state.get`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct GetStateParams {
    /// The `tag` of the state that the client already has.
    #[ts(optional)]
    pub known: Option<String>,
    /// The log index of a transaction with a reply. While its changes are known, the result is a
    /// delta that holds only those, and has no tag.
    #[serde(default)]
    #[ts(optional)]
    pub at: Option<u64>,
    /// Whether a delta may omit the snapshots and layers that have not changed.
    #[serde(default)]
    #[ts(as = "Option<bool>", optional)]
    pub is_short: bool,
}

/// The parameters of `log.offer`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct OfferDeltaParams {
    /// The bytes of the gossip message, in base64.
    pub delta: String,
}

/// The parameters of `propose`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct ProposeParams {
    /// The command to commit.
    pub command: Command,
    /// A random ID. A retry with the same ID is applied only once.
    pub proposal_id: ProposalId,
}

/// The parameters of `disk.probe`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct ProbeDiskParams {
    /// The path of a block device or file.
    pub path: PathBuf,
}

/// The parameters of `disk.add`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct AddDiskParams {
    /// The path of a block device or file.
    pub path: PathBuf,
    /// The size to give a file, in bytes.
    pub size: Option<u64>,
    /// The path of a faster block device or file for the store's logs and index.
    #[serde(default)]
    #[ts(optional)]
    pub log: Option<PathBuf>,
    /// The class by which policies select the disk.
    pub class: DiskClass,
    /// Whether to overwrite a disk that is not empty.
    pub wipe: bool,
    /// Whether the disk holds a store of this cluster, which is adopted with its data.
    #[serde(default)]
    pub existing: bool,
    /// Whether to discard data that is newer than the state of a recovered cluster.
    #[serde(default)]
    #[ts(as = "Option<bool>", optional)]
    pub allow_data_loss: bool,
    /// Whether most of a new file is only allocated instead of written.
    #[serde(default)]
    #[ts(as = "Option<bool>", optional)]
    pub reserve: bool,
    /// The key with which the store is encrypted, from `key.generate`.
    #[serde(default)]
    #[ts(optional)]
    pub key: Option<WrappedKey>,
}

/// The parameters of `cache.add`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct AddCacheParams {
    /// The path of a block device or file.
    pub path: PathBuf,
    /// The size to give a file, in bytes.
    pub size: Option<u64>,
    /// Whether to overwrite a device that is neither empty nor a former cache.
    pub wipe: bool,
}

/// The parameters of the methods that take only a disk.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct DiskParams {
    /// A disk of this peer.
    pub disk_id: DiskId,
}

/// The parameters of `disk.resize`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct ResizeDiskParams {
    /// A disk of this peer.
    pub disk_id: DiskId,
    /// For a file only: the size in bytes to extend it to first.
    pub size: Option<u64>,
}

/// The parameters of the methods that take only a volume.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct VolumeParams {
    /// The name of the volume.
    pub volume: String,
}

/// Selects a volume. Only its ID selects one that was deleted and is retained for its clones.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(untagged)]
pub enum VolumeRef {
    /// The name of an active volume.
    Name(String),
    /// The ID of any volume.
    Id(VolumeId),
}

/// The parameters of `volume.usage`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct VolumeUsageParams {
    /// The volume to measure.
    pub volume: VolumeRef,
}

/// The parameters of `volume.usages`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct VolumeUsagesParams {
    /// The volumes to measure.
    pub volumes: Vec<VolumeId>,
}

/// The parameters of `volume.rows`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct VolumeRowsParams {
    /// The volume to sample, which must have a replicated policy.
    pub volume: VolumeId,
    /// The erasure-coded policy whose rows are counted.
    pub policy: PolicyId,
}

/// The parameters of `volume.stacks`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct VolumeStacksParams {
    /// The volume that owns the layers.
    pub volume: VolumeId,
    /// The stacks of layers to measure. Each lists its layers from the bottom up.
    pub stacks: Vec<Vec<LayerId>>,
}

/// The parameters of `disk.pace_scrubs`. The data process does not persist them.
#[derive(Clone, Copy, Debug, Default, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct ScrubPace {
    /// The time between two scrubs of a disk. If it is null, that depends on the disk's class.
    pub interval_ms: Option<u64>,
    /// The minutes of each day in which no background scrub reads.
    pub closed_minutes: u16,
    /// The time from now for which no background scrub reads.
    pub wait_ms: u64,
}

/// The parameters of `disk.wipe`. The data process does not persist them.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct WipeDiskParams {
    /// A disk of this peer.
    pub disk_id: DiskId,
    /// Each volume with its oldest layer. The store waits until it has deleted all older ones.
    pub roots: Vec<(VolumeId, LayerId)>,
}

/// The parameters of `store.usage`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct StoreUsageParams {
    /// The volume whose layers are measured. Without one, every store reports only its index.
    pub volume: Option<VolumeRef>,
}

/// The parameters of `volume.attach`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct AttachParams {
    /// The name of the volume.
    pub volume: String,
    /// The kernel driver to use.
    pub via: AttachVia,
    /// Whether the device rejects writes.
    pub read_only: bool,
    /// The number of queues of the device. If unset, the data process chooses it.
    pub queues: Option<u16>,
    /// Whether to fence the attachment of another peer whose lease is still valid.
    pub takeover: bool,
    /// The settings that volume drivers use.
    #[serde(default)]
    #[ts(as = "Option<AttachOptions>", optional)]
    pub options: AttachOptions,
}

/// The kernel driver that an attach request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum AttachVia {
    /// ublk if the kernel has it, otherwise nbd.
    Auto,
    /// The device must use the ublk driver.
    Ublk,
    /// The device must use the kernel's nbd driver.
    Nbd,
}

/// The parameters of `volume.detach`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct DetachParams {
    /// The name of the volume, or the path of its device.
    pub volume: String,
    /// Whether to remove the device even while it is open.
    pub force: bool,
}

/// The parameters of `device.fail`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct FailDeviceParams {
    /// The ID of the volume.
    pub volume_id: VolumeId,
}

/// The parameters of `volume.bench`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct BenchParams {
    /// The name of the volume.
    pub volume: String,
    /// Whether to write instead of read. Writing destroys the content of the volume.
    pub writes: bool,
    /// Whether the offsets are random instead of sequential.
    pub random: bool,
    /// The size of each request, in bytes.
    pub block_bytes: u32,
    /// The number of requests in flight.
    pub depth: u32,
    /// The duration of the benchmark.
    pub seconds: u32,
}

/// The parameters of `export.create`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct CreateExportParams {
    /// The name of the volume.
    pub volume: String,
    /// The protocol of the export.
    pub kind: ExportKind,
    /// The unix socket of the export. It must be this peer's common NBD socket, or one in the
    /// directory `nbd.d` beside that, which then serves only this export.
    pub socket: Option<String>,
    /// The address and the hosts of an export that is served over TCP with TLS, instead of on a
    /// unix socket.
    #[serde(default)]
    #[ts(optional)]
    pub tls: Option<TlsExportParams>,
    /// Whether to fence the attachment of another peer whose lease is still valid.
    pub takeover: bool,
    /// The settings that volume drivers use.
    #[serde(default)]
    #[ts(as = "Option<AttachOptions>", optional)]
    pub options: AttachOptions,
}

/// Where and to which hosts an export is served with TLS.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct TlsExportParams {
    /// An IP address of this peer, and a port.
    pub address: String,
    /// The hosts that may select the export.
    pub access: Vec<shoal_meta::state::HostAccess>,
}

/// The protocol of an export on a Unix socket.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum ExportKind {
    /// The Network Block Device protocol.
    Nbd,
    /// vhost-user-blk. Its socket is in the directory `vhost.d` beside the NBD socket.
    VhostUser,
}

/// The parameters of `export.delete`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct DeleteExportParams {
    /// The export to delete.
    pub export_id: u64,
    /// Whether to delete it even while NBD clients are connected.
    pub force: bool,
}

/// The parameters of `device.list`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct ListDevicesParams {
    /// Whether to leave out the volumes that have no block device.
    #[serde(default)]
    #[ts(as = "Option<bool>", optional)]
    pub only_devices: bool,
}

/// The parameters of `status.get`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct GetStatusParams {
    /// Whether to include the resyncs on other peers. Querying them takes up to a second.
    #[serde(default)]
    #[ts(as = "Option<bool>", optional)]
    pub elsewhere: bool,
}

/// The parameters of `net.paths`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct ListPathsParams {
    /// Whether to include the paths of other peers. Querying them takes up to a second.
    pub elsewhere: bool,
}

/// The parameters of `net.set_networks`. Subnets are in CIDR notation.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct NetworksParams {
    /// The subnets for all traffic between peers. If there is none, any subnet but a fallback is one.
    pub replication: Vec<String>,
    /// The subnets that are used only while no replication network works.
    pub fallback: Vec<String>,
}

/// The parameters of `history.list`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct ListHistoryParams {
    /// The ID before which the list ends. Only entries with a lower ID are returned.
    pub before: u64,
}

/// The parameters of `slow.list`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct ListSlowParams {
    /// The maximum number of operations to return.
    pub limit: usize,
}

/// The parameters of `shutdown`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct ShutdownParams {
    /// The time allowed for the shutdown, in milliseconds from now.
    pub deadline_ms: u64,
    /// Whether all peers are stopping. The stores then serve until no peer has a head.
    #[serde(default)]
    #[ts(as = "Option<bool>", optional)]
    pub with_cluster: bool,
}

/// The parameters of `secret.seal`.
#[derive(Clone, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct SealSecretParams {
    /// The public key of the recipient, which `secret.open` has returned there.
    pub sealing_key: Hex<32>,
    /// The text to encrypt.
    pub secret: String,
}

/// The parameters of `secret.open`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct OpenSecretsParams {
    /// The encrypted secrets, as `secret.seal` has returned them.
    pub sealed: Vec<String>,
}

/// The parameters of `iscsi.seal`.
#[derive(Clone, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct SealParams {
    /// The CHAP secret with which a host authenticates itself.
    pub secret: String,
    /// The secret with which targets authenticate themselves to the host.
    pub mutual_secret: Option<String>,
}

/// The parameters of `iscsi.low_space`.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct LowSpaceParams {
    /// The thin volumes that depend on a disk which is nearly full.
    pub volumes: Vec<VolumeId>,
}

/// The parameters of the methods that concern one iSCSI target.
#[derive(Clone, Debug, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct TargetParams {
    /// The volume of the target.
    pub volume: VolumeId,
}
