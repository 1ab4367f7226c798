//! The results of commands. They are deterministic, and the state caches them to answer retries.

use serde::Serialize;
use shoal_engine::insync::InsyncError;
use shoal_types::{
    DiskId, HeadEpoch, LayerId, LineageId, PeerId, PgEpoch, PgId, PolicyId, SnapshotId, VolumeId,
};
use ts_rs::TS;

use crate::Kind;
use crate::codec::{Codec, DecodeError, Reader, Writer, codec_enum, codec_struct};

/// The result of applying a command.
pub type Outcome = Result<Applied, Rejection>;

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, TS)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Applied {
    /// The command has no result value.
    Done,
    /// A peer was admitted.
    Peer {
        /// The ID of the peer.
        peer: PeerId,
    },
    /// A disk was added.
    Disk {
        /// The ID of the new disk.
        disk: DiskId,
    },
    /// A policy was created.
    Policy {
        /// The ID of the new policy.
        policy: PolicyId,
    },
    /// A volume was created.
    Volume {
        /// The ID of the new volume.
        volume: VolumeId,
        /// The lineage of the volume, which determines its placement.
        lineage: LineageId,
        /// The first layer of the volume.
        layer: LayerId,
    },
    /// A head was granted.
    Head {
        /// The epoch of the new head.
        head_epoch: HeadEpoch,
    },
    /// A volume was attached.
    Attached {
        /// The generation of the attachment.
        generation: u64,
    },
    /// An export was created, or already existed.
    Export {
        /// The ID of the export.
        export: u64,
        /// The generation of the attachment that serves it.
        generation: u64,
    },
    /// The command addressed PGs, each of which has its own result.
    Pgs {
        /// One result per PG that was named or affected.
        results: Vec<PgResult>,
    },
    /// A scrub was requested.
    Scrub {
        /// The ID of the scrub.
        scrub: u64,
    },
    /// Snapshots were begun.
    Snapshots {
        /// The ID of the first snapshot, which identifies their group. The others follow
        /// consecutively.
        group: SnapshotId,
    },
    /// Clones were created, or a snapshot was opened.
    Volumes {
        /// The IDs of the volumes, in the order of the request.
        volumes: Vec<VolumeId>,
    },
}

/// The result of a command for one PG.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, TS)]
pub struct PgResult {
    /// The PG concerned.
    pub pg: PgId,
    /// Whether the PG changed.
    #[serde(flatten)]
    pub outcome: PgOutcome,
}

/// Whether a command changed a PG.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, TS)]
#[serde(tag = "result", rename_all = "snake_case")]
pub enum PgOutcome {
    /// The PG changed.
    Changed {
        /// The new PG epoch.
        epoch: PgEpoch,
    },
    /// The requested change was refused.
    Refused {
        /// The precondition that failed.
        reason: PgRefused,
    },
}

/// The reason why a change of one PG was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, TS)]
#[serde(tag = "reason", rename_all = "snake_case")]
pub enum PgRefused {
    /// The PG does not exist or has no members yet.
    Unknown,
    /// The PG has changed since the caller read it.
    Stale {
        /// The current PG epoch.
        current: PgEpoch,
    },
    /// The disk is not a member of the PG.
    NotMember,
    /// The disk is not in the in-sync set.
    NotInSync,
    /// The disk is the last one with every acknowledged write. The PG blocks instead of evicting
    /// it.
    LastInSync,
    /// The disk is already in the in-sync set.
    AlreadyInSync,
    /// Another disk is joining.
    Busy {
        /// The current joiner.
        disk: DiskId,
    },
    /// The disk is not joining under this epoch.
    #[serde(rename = "no_session")]
    NotJoining,
    /// The source is not in sync, or is itself marked for a full rebuild.
    BadSource,
    /// The new member list is invalid.
    BadMembers,
}

impl From<InsyncError> for PgRefused {
    fn from(error: InsyncError) -> Self {
        match error {
            InsyncError::Stale { epoch } => Self::Stale { current: epoch },
            InsyncError::NotMember => Self::NotMember,
            InsyncError::NotInSync => Self::NotInSync,
            InsyncError::LastInSync => Self::LastInSync,
            InsyncError::AlreadyInSync => Self::AlreadyInSync,
            InsyncError::Busy { joining } => Self::Busy { disk: joining },
            InsyncError::NoResync => Self::NotJoining,
            InsyncError::BadSource => Self::BadSource,
            InsyncError::BadMembers => Self::BadMembers,
        }
    }
}

/// The reason why a command was rejected. A rejected command changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error, TS)]
#[serde(tag = "code", rename_all = "snake_case")]
#[ts(rename = "RejectionReason")]
pub enum Rejection {
    /// The object does not exist.
    #[error("{what} {id} does not exist")]
    NotFound {
        /// The kind of object.
        what: Kind,
        /// The requested ID; 0 for a token.
        id: u64,
    },
    /// The name, key or store UUID is already taken.
    #[error("already taken by {what} {id}")]
    Exists {
        /// The kind of object.
        what: Kind,
        /// The object that has it; 0 for a token.
        id: u64,
    },
    /// A compare-and-set failed, because the value changed after the caller read it.
    #[error("{what} changed: expected {expected}, found {current}")]
    Stale {
        /// The kind of object.
        what: Kind,
        /// The value in the command.
        expected: u64,
        /// The value in the state.
        current: u64,
    },
    /// The object cannot be removed while another one depends on it.
    #[error("{what} {id} is in use by {by} {by_id}")]
    InUse {
        /// The kind of the object to remove.
        what: Kind,
        /// The ID of the object to remove.
        id: u64,
        /// The kind of the dependent object.
        by: Kind,
        /// The ID of the dependent object.
        by_id: u64,
    },
    /// An argument is invalid.
    #[error("{what}: {}", .fault.rule())]
    Invalid {
        /// The kind of object.
        what: Kind,
        /// The rule that was violated.
        fault: Fault,
    },
    /// The command would create too many objects.
    #[error("the {what} limit of {max} has been reached")]
    Limit {
        /// The kind of object.
        what: Kind,
        /// The maximum number.
        max: u64,
    },
    /// The volume is attached. Detach it first, or take it over.
    #[error("volume {volume} is attached by peer {peer} (generation {generation})")]
    Attached {
        /// The requested volume.
        volume: VolumeId,
        /// The peer that has it attached.
        peer: PeerId,
        /// The generation of the existing attachment.
        generation: u64,
    },
    /// The volume is not attached to the given peer under the given generation.
    #[error("volume {volume} has no such attachment (its generation is now {generation})")]
    NotAttached {
        /// The requested volume.
        volume: VolumeId,
        /// The current generation.
        generation: u64,
    },
    /// The head's owner may still hold its lease.
    #[error("peer {peer} may still serve volume {volume} ({head_epoch:?})")]
    HeadHeld {
        /// The requested volume.
        volume: VolumeId,
        /// The current owner.
        peer: PeerId,
        /// The current head epoch.
        head_epoch: HeadEpoch,
    },
    /// The join token has already admitted another peer.
    #[error("the token was used by peer {peer}")]
    TokenUsed {
        /// The peer that it admitted.
        peer: PeerId,
    },
    /// The join token is past its expiry.
    #[error("the token has expired")]
    TokenExpired {
        /// The expiry, in ms of cluster time.
        expires_ms: u64,
    },
    /// The command requires a higher cluster level, which `cluster upgrade` sets.
    #[error("needs cluster level {needed}, the cluster is at {level}")]
    Level {
        /// The level that the command requires.
        needed: u32,
        /// The current level.
        level: u32,
    },
    /// The new members of a PG violate a placement rule. No PG was changed.
    #[error("{pg}: {}", .fault.rule())]
    Placement {
        /// The first invalid PG.
        pg: PgId,
        /// The rule that was violated.
        fault: Fault,
    },
    /// An outdated replica cannot be promoted, because an in-sync replica may still be available.
    #[error("{pg} has an in-sync replica on disk {}, which peer {peer} can serve", .disk.0)]
    Served {
        /// The requested PG.
        pg: PgId,
        /// The disk with the in-sync replica.
        disk: DiskId,
        /// The peer that owns the disk.
        peer: PeerId,
    },
    /// The cluster was recovered and is waiting for disks to report their replicas.
    #[error("the cluster was just recovered: {disks} disks have not reported their replicas yet")]
    #[serde(rename = "hearing")]
    InventoryPending {
        /// The number of disks that have not reported.
        disks: u64,
    },
    /// Some peers do not support the requested cluster level, or have not reported to this leader that
    /// they do.
    #[error("cluster level {level} is not supported by peers {}", join_ids(.peers))]
    Behind {
        /// The requested level.
        level: u32,
        /// The peers that block the upgrade.
        peers: Vec<PeerId>,
    },
    /// The command would delete a locked snapshot, rename its volume or reduce its redundancy.
    #[error("snapshot {} is locked", .snapshot.0)]
    Locked {
        /// The locked snapshot.
        snapshot: SnapshotId,
        /// When the lock ends, in ms of cluster time.
        until_ms: u64,
    },
    /// The lock would last longer than the cluster's settings allow.
    #[error("a lock may last at most {max_ms} ms")]
    LockTooLong {
        /// The longest lock.
        max_ms: u64,
    },
    /// A mirror, a backup or a restore needs the object as it is.
    #[error("{what} {name} is reserved by {by} {by_name}")]
    Reserved {
        /// The kind of the object.
        what: Kind,
        /// The name of the object.
        name: String,
        /// The kind of what needs it.
        by: Kind,
        /// The name of what needs it.
        by_name: String,
    },
    /// The volumes with a token's prefix would exceed its quota.
    #[error("the volumes named {prefix}* would exceed their quota of {quota_bytes} bytes")]
    Quota {
        /// The prefix of the token.
        prefix: String,
        /// The limit on the sum of the sizes.
        quota_bytes: u64,
        /// The sum before the command.
        used_bytes: u64,
    },
    /// A thick volume needs more space. Plan and confirm the reservation, and repeat the command.
    #[error("the space for volume {volume} has not been reserved")]
    Unreserved {
        /// The thick volume that needs the space.
        volume: VolumeId,
        /// What has to be reserved.
        need: super::SpaceNeed,
    },
}

fn join_ids(peers: &[PeerId]) -> String {
    peers.iter().map(PeerId::to_string).collect::<Vec<_>>().join(", ")
}

/// The validation rule that a command violates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// A name or label has the wrong syntax.
    Name,
    /// A text is empty, too long or not printable.
    Text,
    /// A peer has no addresses, too many, or one of invalid length.
    Address,
    /// The size of a volume, or the size or reserve of a disk, is invalid.
    Size,
    /// The logical block size is not supported.
    BlockSize,
    /// The new size of a volume is smaller than the current one.
    Shrink,
    /// A weight or fill factor is out of range.
    Weight,
    /// The number of replicas is out of range.
    Redundancy,
    /// `min_in_sync` is below what a read needs, or exceeds the width of the policy.
    MinInSync,
    /// The PG count is not a power of two, is too large, or would shrink.
    PgCount,
    /// The extent size is invalid.
    ExtentBlocks,
    /// A number of members or labels, or a rebalance limit, is out of range.
    Count,
    /// A disk appears twice in one PG.
    Duplicate,
    /// A member is not a registered disk, or a leaving member is not in the PG.
    UnknownDisk,
    /// A new member has weight 0, or it or its peer is draining or out.
    DiskOut,
    /// A new member does not have the policy's disk class.
    WrongClass,
    /// A new member lacks a label that the policy requires.
    WrongLabel,
    /// Too many members share a failure domain.
    SameDomain,
    /// The change would drop an in-sync member before its replacement is in sync.
    LosesInSync,
    /// The table was planned by an older placement algorithm than the current one.
    Algorithm,
    /// The rows of a table change are not in ascending order, or an index is out of range.
    Order,
    /// The caller does not own the head.
    Basis,
    /// The volume is being deleted.
    Deleting,
    /// The object is not in a state that allows the command.
    State,
    /// The feature or cluster level is not implemented in this version.
    Unsupported,
    /// The command would give a disk to a witness.
    Witness,
    /// The command would give a disk to a client.
    Client,
    /// The volume is attached on several peers.
    Shared,
    /// The lease length is out of range.
    Lease,
    /// Block ranges are empty, unsorted, overlapping or beyond the end of the volume.
    Ranges,
    /// The record is not a volume, but a peer's read-only access (reader) to a snapshot.
    ReadOnly,
    /// The volume is not a clone.
    NoParent,
    /// A snapshot schedule is out of range.
    Schedule,
    /// The command would change the scheme of an erasure-coded policy, or make a replicated one erasure-coded.
    Scheme,
    /// The volume has snapshots or a parent, so its policy cannot change.
    Layered,
    /// Obsolete. No command returns this fault any more, but the outcome cache may still hold it
    /// from cluster level 1.
    Held,
    /// The volume is moving to another policy.
    Converting,
    /// A step of the cluster time has the wrong direction or is too large.
    Step,
    /// The extents of the source are too small for the rows of an erasure-coded policy.
    ExtentMismatch,
    /// The volume is protected from deletion.
    Protected,
    /// The volume is in the recycle bin.
    Recycled,
    /// The volume is not in the recycle bin.
    NotRecycled,
    /// The lifetime of the clone, or the volume's time in the recycle bin, has not ended.
    NotExpired,
    /// An iSCSI name has the wrong syntax.
    IscsiName,
    /// A network has the wrong syntax.
    Network,
    /// The address of a portal has the wrong syntax, or names no single machine.
    SocketAddress,
    /// The volume is an iSCSI target.
    IscsiTarget,
    /// A volume's or disk's key is encrypted with a cluster key that is not in use.
    Wrapper,
    /// The volume belongs to a share or an NVMe export.
    Service,
    /// An NVMe qualified name has the wrong syntax.
    Nqn,
    /// A host has both an NVMe qualified name and a restriction that only iSCSI enforces.
    NqnRestricted,
    /// The handler of the command has panicked.
    Internal,
    /// The peer is a restricted client.
    Restricted,
    /// The peer is not a restricted client.
    Trusted,
    /// The grant of the restricted client does not allow it to write.
    ReadOnlyGrant,
}

impl Fault {
    /// Describes the rule for the operator.
    pub const fn rule(self) -> &'static str {
        match self {
            Self::Name => "a name must match [a-z0-9][a-z0-9._-]{0,62}",
            Self::Text => "text must be printable and at most 255 bytes",
            Self::Address => "a peer must have 1 to 16 non-empty addresses",
            Self::Size => "a size must be a multiple of the block size, above 0 and at most 64 TiB",
            Self::BlockSize => "the block size must be 512 or 4096",
            Self::Shrink => "a volume cannot shrink",
            Self::Weight => "the weight must be at most 2^31",
            Self::Redundancy => {
                "a policy needs 1 to 7 replicas, or 2 to 12 data and 1 to 4 parity shards"
            }
            Self::MinInSync => {
                "min_in_sync must be between 1 and the number of replicas, or between k and k+m"
            }
            Self::PgCount => "pg_count must be a power of two, at most 262144",
            Self::ExtentBlocks => "blocks_per_extent must be a multiple of 32, at most 65536",
            Self::Count => "a count is out of range",
            Self::Duplicate => "a disk is listed twice",
            Self::UnknownDisk => "a member is not a disk of this cluster",
            Self::DiskOut => "a new member is draining, out or without weight",
            Self::WrongClass => "a member has the wrong disk class",
            Self::WrongLabel => "a member lacks a label",
            Self::SameDomain => "two members share a failure domain",
            Self::LosesInSync => "a member may leave only after its successor is in sync",
            Self::Algorithm => "the placement algorithm is older than the current one",
            Self::Order => "PG indexes must be ascending and in range",
            Self::Basis => "the caller does not own the head",
            Self::Deleting => "deletion is in progress",
            Self::State => "not allowed in the current state",
            Self::Unsupported => "not supported by this version",
            Self::Witness => "a witness cannot have disks",
            Self::Client => "a client cannot have disks",
            Self::Shared => "it is attached on several peers",
            Self::Ranges => "block ranges must be ascending, disjoint and within the volume",
            Self::ReadOnly => "a snapshot is read-only",
            Self::NoParent => "the volume is not a clone",
            Self::Scheme => {
                "the erasure coding scheme of a policy cannot change; move its volumes to another policy"
            }
            Self::Layered => "it has snapshots or a parent, or their layers are still being merged",
            Self::Held => "the recovered cluster has missed changes of it, and keeps it unchanged",
            Self::Converting => "it is moving to another policy or key",
            Self::ExtentMismatch => "its extent size does not divide that of the source's policy",
            Self::Schedule => {
                "a schedule needs an interval of at least 1 s, and 1 to 8 retention tiers that are no shorter"
            }
            Self::Step => "only a correction may set the time back, and not beyond 1970 or 5000",
            Self::Protected => "it is protected from deletion",
            Self::Recycled => "it is in the recycle bin",
            Self::NotRecycled => "it is not in the recycle bin",
            Self::NotExpired => "its time in the recycle bin has not ended",
            Self::IscsiName => {
                "an iSCSI name begins with iqn., eui. or naa., and has at most 223 of a-z, 0-9, '-', '.', ':' and '_'"
            }
            Self::Network => "a network has the form 10.0.0.0/24",
            Self::SocketAddress => "it needs one IP address and a port, such as 10.0.0.1:3260",
            Self::IscsiTarget => "it is exported over iSCSI; delete that export first",
            Self::Wrapper => "the cluster key has changed meanwhile; repeat the command",
            Self::Service => "it belongs to a share or an NVMe export",
            Self::Nqn => "an NQN begins with nqn., and has at most 223 of a-z, A-Z, 0-9 and -.:_",
            Self::NqnRestricted => "NVMe cannot enforce this restriction for its NQN",
            Self::Internal => "the command met an internal error, and has changed nothing",
            Self::Restricted => "a restricted client cannot do this",
            Self::Trusted => "only a restricted client has grants",
            Self::ReadOnlyGrant => "a read-only grant allows neither writing nor a takeover",
            Self::Lease => "a lease must last 1 to 60000 ms",
        }
    }
}

/// The outcome of a command, in the form that the control process receives.
#[derive(Clone, Debug, Serialize, TS)]
#[serde(rename_all = "snake_case")]
#[ts(rename = "Outcome")]
pub enum OutcomeView {
    /// The command took effect.
    Applied(Applied),
    /// The command changed nothing.
    Rejected(RejectionView),
}

/// The reason why a command was rejected, with a message for the operator.
#[derive(Clone, Debug, Serialize, TS)]
#[ts(rename = "Rejection")]
pub struct RejectionView {
    /// The reason in words.
    pub message: String,
    /// The reason as a code and its details.
    #[serde(flatten)]
    pub reason: Rejection,
}

impl From<Outcome> for OutcomeView {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Ok(applied) => Self::Applied(applied),
            Err(reason) => Self::Rejected(RejectionView { message: reason.to_string(), reason }),
        }
    }
}

codec_enum!(Applied: u8 {
    1 => Done,
    2 => Peer { peer },
    3 => Disk { disk },
    4 => Policy { policy },
    5 => Volume { volume, lineage, layer },
    6 => Head { head_epoch },
    7 => Attached { generation },
    8 => Export { export, generation },
    9 => Pgs { results },
    10 => Scrub { scrub },
    11 => Snapshots { group },
    12 => Volumes { volumes },
});
codec_struct!(PgResult { pg, outcome });
codec_enum!(PgOutcome: u8 { 1 => Changed { epoch }, 2 => Refused { reason } });
codec_enum!(PgRefused: u8 {
    1 => Unknown, 2 => Stale { current }, 3 => NotMember, 4 => NotInSync, 5 => LastInSync,
    6 => AlreadyInSync, 7 => Busy { disk }, 8 => NotJoining, 9 => BadSource, 10 => BadMembers,
});
codec_enum!(Rejection: u8 {
    1 => NotFound { what, id },
    2 => Exists { what, id },
    3 => Stale { what, expected, current },
    4 => InUse { what, id, by, by_id },
    5 => Invalid { what, fault },
    6 => Limit { what, max },
    7 => Attached { volume, peer, generation },
    8 => NotAttached { volume, generation },
    9 => HeadHeld { volume, peer, head_epoch },
    10 => TokenUsed { peer },
    11 => TokenExpired { expires_ms },
    12 => Level { needed, level },
    13 => Placement { pg, fault },
    14 => Served { pg, disk, peer },
    15 => Behind { level, peers },
    16 => InventoryPending { disks },
    17 => Locked { snapshot, until_ms },
    27 => LockTooLong { max_ms },
    37 => Reserved { what, name, by, by_name },
    57 => Quota { prefix, quota_bytes, used_bytes },
    110 => Unreserved { volume, need },
});
codec_enum!(Fault: u8 {
    1 => Name, 2 => Text, 3 => Address, 4 => Size, 5 => BlockSize, 6 => Shrink, 7 => Weight,
    8 => Redundancy, 9 => MinInSync, 10 => PgCount, 11 => ExtentBlocks, 12 => Count,
    13 => Duplicate, 14 => UnknownDisk, 15 => DiskOut, 16 => WrongClass, 17 => SameDomain,
    18 => LosesInSync, 19 => Algorithm, 20 => Order, 21 => Basis, 22 => Deleting, 23 => State,
    24 => Unsupported, 25 => WrongLabel, 26 => Witness, 27 => Lease, 28 => Ranges,
    29 => ReadOnly,
    30 => NoParent,
    31 => Schedule,
    32 => Shared,
    33 => Client,
    34 => Scheme,
    35 => Layered,
    80 => Held,
    36 => Converting,
    37 => ExtentMismatch,
    47 => Step,
    60 => Protected,
    61 => Recycled,
    62 => NotRecycled,
    63 => NotExpired,
    90 => IscsiName,
    91 => Network,
    92 => SocketAddress,
    93 => IscsiTarget,
    110 => Wrapper,
    230 => Service,
    231 => Nqn,
    232 => NqnRestricted,
    120 since 2 => Internal,
    240 since 2 => Restricted,
    241 since 2 => Trusted,
    242 since 2 => ReadOnlyGrant,
});

impl Codec for Outcome {
    fn put(&self, out: &mut Writer) {
        match self {
            Ok(applied) => {
                out.push(1);
                applied.put(out);
            }
            Err(rejection) => {
                out.push(2);
                rejection.put(out);
            }
        }
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match u8::get(reader)? {
            1 => Applied::get(reader).map(Ok),
            2 => Rejection::get(reader).map(Err),
            tag => {
                let tag = u32::from(tag);
                Err(DecodeError::UnknownTag { what: "Outcome", tag })
            }
        }
    }
}
