//! The types that occur only as arguments of commands.

use serde::{Deserialize, Serialize};
use shoal_types::pg::HeldReplica;
use shoal_types::{DiskId, PeerId, PgEpoch, PgId};
use ts_rs::TS;

use crate::Command;
use crate::codec::{Codec, DecodeError, Reader, Writer, codec_enum, codec_struct, read_count};
use crate::hex::Hex;

/// The tag of [`Command::Batch`].
const BATCH_TAG: u16 = 600;
const NESTED_BATCH: DecodeError = DecodeError::Malformed { what: "batch within a batch" };

/// The commands of a batch. None of them is a batch, which bounds the recursion of the decoder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, TS)]
pub struct BatchedCommands(Vec<Command>);

impl TryFrom<Vec<Command>> for BatchedCommands {
    type Error = DecodeError;

    fn try_from(commands: Vec<Command>) -> Result<Self, DecodeError> {
        let is_nested = commands.iter().any(|command| matches!(command, Command::Batch { .. }));
        if is_nested { Err(NESTED_BATCH) } else { Ok(Self(commands)) }
    }
}

impl BatchedCommands {
    /// Iterates over the commands that attach a volume, which the leader checks against the leases.
    pub fn attachments_mut(&mut self) -> impl Iterator<Item = &mut Command> {
        self.0
            .iter_mut()
            .filter(|one| matches!(one, Command::Attach { .. } | Command::CreateExport { .. }))
    }
}

impl std::ops::Deref for BatchedCommands {
    type Target = [Command];

    fn deref(&self) -> &[Command] {
        &self.0
    }
}

impl<'de> Deserialize<'de> for BatchedCommands {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::try_from(Vec::<Command>::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

impl Codec for BatchedCommands {
    fn put(&self, out: &mut Writer) {
        self.0.put(out);
    }

    fn get(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut commands = Vec::new();
        for _ in 0..read_count(reader)? {
            if reader.starts_with(&BATCH_TAG.to_le_bytes()) {
                return Err(NESTED_BATCH);
            }
            commands.push(Command::get(reader)?);
        }
        Ok(Self(commands))
    }
}

/// The optional settings of an attachment (`docs/operating/automation.md`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(default, deny_unknown_fields)]
pub struct AttachOptions {
    /// The peer from which the volume is handed over. If this peer holds the volume, the attachment
    /// is added beside its own, for a live migration.
    pub handover_from: Option<PeerId>,
    /// Makes the attachment transient: it is the ID of the host's current boot.
    pub boot: Option<Hex<16>>,
    /// Whether udev must not look for partitions, file systems or volume groups on the device.
    pub no_probe: bool,
}

/// The optional settings of new clones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(default, deny_unknown_fields)]
pub struct CloneOptions {
    /// The size of the clones, which is at least that of the snapshot, and by default equal to it.
    pub size_bytes: Option<u64>,
    /// Whether several peers may attach a clone at once.
    pub shared: bool,
    /// Whether the clones start to copy the inherited data at once.
    pub flatten: bool,
    /// Whether the snapshot is deleted, so that it stays only for its clones.
    pub delete_snapshot: bool,
    /// The key of the clones, if they do not share that of the snapshot.
    #[ts(optional = nullable)]
    pub key: Option<super::WrappedKey>,
}

/// The disk or the peer that an eviction removes from in-sync sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
#[ts(rename = "EvictionTarget")]
pub enum Target {
    /// One disk.
    Disk(DiskId),
    /// All disks of a peer.
    Peer(PeerId),
}

/// The reason for an eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum RemovalReason {
    /// The session of the disk's peer expired.
    SessionLapsed,
    /// The store was reported as fenced, stalled or otherwise unable to serve.
    StoreOut,
    /// Two peers independently reported the disk as unreachable.
    IndependentReports,
    /// The leader's own probe failed.
    LeaderProbe,
    /// The operator requested the eviction, directly or through the control plane.
    Ordered,
    /// The disk's peer is shutting down cleanly.
    Leaves,
    /// The store has restarted, and could not verify its replicas against the others.
    Unverified,
    /// The replica has lost an index page, and needs a full rebuild.
    Damaged,
    /// The disk's peer is excluded from replication because of its links.
    Excluded,
}

/// The leader's reason to conclude that the previous head can no longer serve reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(rename_all = "snake_case")]
pub enum TakeBasis {
    /// The head has no owner.
    Free,
    /// The requesting peer already owns the head.
    Own,
    /// The owner's lease has expired by the leader's clock.
    LeaseOver,
    /// The previous head confirms each read with the members, so there is no lease to wait for.
    Confirmed,
}

/// A request to start one resync.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct JoinItem {
    /// The PG to join.
    pub pg: PgId,
    /// A member of the PG that is not in sync.
    pub disk: DiskId,
    /// The current PG epoch, for compare-and-set.
    pub expected: PgEpoch,
}

/// A report that one resync has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct InSyncItem {
    /// The PG that was joined.
    pub pg: PgId,
    /// The joining member.
    pub disk: DiskId,
    /// The joining epoch of the resync.
    pub join_at: PgEpoch,
    /// The member that the data was copied from, which must still be in sync.
    pub source: DiskId,
}

impl From<shoal_engine::insync::RemovalReason> for RemovalReason {
    fn from(reason: shoal_engine::insync::RemovalReason) -> Self {
        use shoal_engine::insync::RemovalReason as Engine;
        match reason {
            Engine::SessionLapsed => Self::SessionLapsed,
            Engine::StoreOut => Self::StoreOut,
            Engine::IndependentReports => Self::IndependentReports,
            Engine::LeaderProbe => Self::LeaderProbe,
        }
    }
}

codec_enum!(Target: u8 { 1 => Disk(disk), 2 => Peer(peer) });
codec_enum!(RemovalReason: u8 {
    1 => SessionLapsed, 2 => StoreOut, 3 => IndependentReports, 4 => LeaderProbe, 5 => Ordered,
    6 => Leaves, 7 => Unverified, 8 => Damaged, 9 since 2 => Excluded,
});
codec_enum!(TakeBasis: u8 { 1 => Free, 2 => Own, 3 => LeaseOver, 4 => Confirmed });
codec_struct!(AttachOptions { handover_from, boot, no_probe });
codec_struct!(CloneOptions { size_bytes, shared, flatten, delete_snapshot, key });
codec_struct!(JoinItem { pg, disk, expected });
codec_struct!(HeldReplica { pg, until, newest, is_partial });
codec_struct!(InSyncItem { pg, disk, join_at, source });
