//! The records of everything that copies volumes out of the cluster or back into it: remote clusters
//! and mirrors (`docs/internals/mirrors.md`), and backup targets, backup jobs and restores
//! (`docs/internals/formats/backup-target.md`). The control processes run the jobs. Credentials are
//! stored only in encrypted form (`docs/internals/backups.md`).

use serde::{Deserialize, Serialize};
use shoal_types::{PeerId, PolicyId, VolumeId};
use ts_rs::TS;

use crate::codec::{codec_enum, codec_struct};
use crate::hex::{ClusterId, Hex, SnapshotIdentity, TransferId};
use crate::{
    DamagedBackup, Endpoint, FillWriter, MirrorState, MirrorSummary, RecoveryPoint, VerifyJob,
};

/// The records of mirrors, backups and restores, each list in order of creation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct Sites {
    /// The clusters to which mirrors can send.
    pub remotes: Vec<Remote>,
    /// This cluster's sides of mirrors.
    pub mirrors: Vec<Mirror>,
    /// The places that store backups.
    pub targets: Vec<BackupTarget>,
    /// One job for each pair of a volume and a target to which it is backed up.
    pub backups: Vec<BackupJob>,
    /// The restores that have not ended, and those that have skipped damaged ranges.
    pub restores: Vec<RestoreJob>,
    /// The backups in which this cluster has found damage, until they are deleted or repaired.
    #[serde(default)]
    pub damaged: Vec<DamagedBackup>,
    /// The periodic verifications of backups, at most one for each target.
    #[serde(default)]
    pub verifications: Vec<VerifyJob>,
}

/// Another cluster, and the means to call its remote API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
#[ts(rename = "RemoteRecord")]
pub struct Remote {
    /// The name of the remote, which is unique among the remotes.
    pub name: String,
    /// The ID of the cluster, by which mirrors find this record.
    pub cluster: ClusterId,
    /// The addresses of its peers, as `https://HOST:PORT`.
    pub urls: Vec<String>,
    /// The certificates to trust, in PEM format. The default is the public authorities.
    pub ca: Option<String>,
    /// The encrypted token.
    pub sealed: String,
}

/// How far a job has come, and why it last failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct JobStatus {
    /// The bytes that are done and the total, while data is being transferred.
    pub progress: Option<(u64, u64)>,
    /// The failure of the latest attempt.
    pub error: Option<JobError>,
}

/// The failure of a job, for the operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct JobError {
    /// An error code of the API.
    pub code: String,
    /// What failed, and why.
    pub message: String,
    /// The operator's next step.
    pub next: Option<String>,
}

/// One side of a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[ts(rename = "MirrorRecord")]
pub struct Mirror {
    /// The name of the mirror, which is unique among the mirrors.
    pub name: String,
    /// Drawn at random, and equal on both sides. The API never shows it, so only the other side can
    /// address this one.
    pub key: Hex<16>,
    /// The cluster of the other side.
    pub partner: ClusterId,
    /// The name of the cluster on the other side.
    pub partner_name: String,
    /// The volumes, in the same order on both sides.
    pub volumes: Vec<VolumeId>,
    /// What this side's operator has chosen.
    pub settings: MirrorSettings,
    /// When it was created, in ms of cluster time.
    pub created_ms: u64,
    /// When the operator last requested a recovery point, in ms of cluster time. A new point is due
    /// until one has been taken after this time.
    pub requested_ms: u64,
    /// The replication state.
    pub state: MirrorState,
    /// The status of the sender's job.
    pub status: JobStatus,
}

/// The settings of one side of a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct MirrorSettings {
    /// The interval between two points. A secondary measures its lag against it.
    pub every_ms: u64,
    /// The highest rate at which this side sends, in bytes per second.
    pub limit: Option<u64>,
    /// The retention tiers of received points, as (period in ms, count).
    pub keep: Vec<(u64, u32)>,
    /// Whether this side neither sends nor receives.
    pub is_paused: bool,
    /// Whether this side, as a primary that is detached and unwritten, yields to a newer primary
    /// without the operator's command.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[ts(as = "Option<bool>", optional)]
    pub auto_yield: bool,
}

/// The volumes of a new mirror, which decide its role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(tag = "role", rename_all = "snake_case", deny_unknown_fields)]
pub enum MirrorVolumes {
    /// A primary sends existing volumes.
    Primary {
        /// The existing volumes to mirror.
        volumes: Vec<VolumeId>,
    },
    /// A secondary creates its volumes.
    Secondary {
        /// The volumes to create as copies.
        volumes: Vec<VolumeCopy>,
    },
}

/// A volume that a mirror or a restore creates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct VolumeCopy {
    /// A name that no active volume has.
    pub name: String,
    /// The size, a multiple of the block size.
    pub size_bytes: u64,
    /// The logical block size: 512 or 4096.
    pub block_size: u32,
    /// The policy of the new volume.
    pub policy: PolicyId,
    /// The key with which the volume is encrypted, if any.
    #[serde(default)]
    #[ts(optional = nullable)]
    pub key: Option<crate::WrappedKey>,
}

/// The temporary export through which a job writes to a volume that nothing else may attach.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct JobExport {
    /// The peer that writes. Any other peer's attachment is fenced.
    pub peer: PeerId,
    /// Where it connects.
    pub endpoint: Endpoint,
    /// The transfer that owns the export.
    pub transfer: TransferId,
}

/// A change of one side of a mirror. `revision` identifies an attempt to receive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(tag = "step", rename_all = "snake_case", deny_unknown_fields)]
pub enum MirrorStep {
    /// Replaces the settings.
    Configure {
        /// The new settings.
        settings: MirrorSettings,
    },
    /// Requests a new recovery point now, and forgets the last failure.
    Request {},
    /// Replaces the status of the mirror's job.
    Report {
        /// The new status.
        status: JobStatus,
    },
    /// Begins the snapshots of a sender's next point, or of the data of a side that yields.
    Cut {
        /// A random ID.
        id: SnapshotIdentity,
        /// The name of the snapshots.
        name: String,
    },
    /// Updates this side of the mirror from the other side's report of its state.
    Meet {
        /// The other side's role, term and recovery points.
        theirs: MirrorSummary,
    },
    /// Starts or resumes the receipt of a point, and fences all earlier attempts.
    Begin {
        /// The revision that the sender has seen. The new attempt has the next one.
        revision: u64,
        /// The sender's term.
        term: u64,
        /// The point from which the differences are sent. A full copy has none.
        from: Option<SnapshotIdentity>,
        /// The recovery point to receive.
        point: RecoveryPoint,
        /// The size of each snapshot in bytes. Smaller volumes grow.
        sizes: Vec<u64>,
    },
    /// Creates the temporary export through which one volume's data is received.
    Open {
        /// The revision that identifies this attempt to receive.
        revision: u64,
        /// The index of the volume within the mirror.
        index: u32,
        /// The temporary export through which the received data is written.
        export: JobExport,
    },
    /// Records up to which offset the secondary has durably received a volume.
    Advance {
        /// The revision that identifies this attempt to receive.
        revision: u64,
        /// The index of the volume within the mirror.
        index: u32,
        /// The byte from which to resume; absent if the volume is complete.
        offset: Option<u64>,
    },
    /// Begins the snapshots of a point that has been received. They appear in one commit.
    Commit {
        /// The revision that identifies this attempt to receive.
        revision: u64,
        /// The name of the snapshots.
        name: String,
    },
    /// Stops the writes of a primary, whose volumes must be detached.
    Demote {},
    /// Makes this side a primary, at its newest complete point.
    Promote {
        /// Whether to proceed although the other side has not handed over.
        force: bool,
    },
    /// Resolves a split brain by making this primary a secondary of the other one. Its volumes must
    /// be detached.
    Resync {},
    /// Removes this side. Its volumes become ordinary ones, at their newest complete point. Volumes
    /// that never had one are deleted.
    Delete {},
    /// Gives up the unconfirmed point of a primary, so that it can take a new one.
    Abandon {
        /// Whether it also gives up its base, after which the next point is a full copy.
        drops_base: bool,
    },
}

/// A bucket or a directory that stores backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
#[ts(rename = "BackupTargetRecord")]
pub struct BackupTarget {
    /// The name of the target, which is unique among the targets.
    pub name: String,
    /// Where the objects are.
    pub place: BackupPlace,
    /// Whether the objects are encrypted.
    pub is_encrypted: bool,
    /// The encrypted credentials and key.
    pub sealed: String,
    /// For how long the bucket's object lock protects each backup that is kept.
    #[serde(default)]
    #[ts(optional = nullable)]
    pub lock_ms: Option<u64>,
    /// Makes this a read-only view of the bucket as it was then, in ms of the bucket's time.
    #[serde(default)]
    #[ts(optional = nullable)]
    pub as_of_ms: Option<u64>,
}

/// The location of a backup target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
pub enum BackupPlace {
    /// A directory that every voter has mounted.
    Directory {
        /// The absolute path of the directory.
        path: String,
    },
    /// A bucket of an S3 service.
    S3 {
        /// The name of the bucket.
        bucket: String,
        /// The start of all keys; empty, or ending in a slash.
        prefix: String,
        /// The URL of the service. The default is that of Amazon S3.
        endpoint: Option<String>,
        /// The region for which requests are signed.
        region: String,
        /// The certificates to trust, in PEM format. The default is the public authorities.
        ca: Option<String>,
    },
}

/// The backups of one volume to one target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[ts(rename = "BackupJobRecord")]
pub struct BackupJob {
    /// The volume that is backed up.
    pub volume: VolumeId,
    /// The name of the target.
    pub target: String,
    /// When backups are taken, and how long they are kept.
    pub schedule: Option<BackupSchedule>,
    /// A backup that the operator has asked for, and that has not started.
    pub request: Option<BackupRequest>,
    /// The newest complete backup. Its snapshot is held while there is a schedule or a run.
    pub base: Option<BackupRun>,
    /// The backup that is being written. Its snapshot is held.
    pub current: Option<BackupRun>,
    /// The status of the run.
    pub status: JobStatus,
}

/// Backs a volume up periodically.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct BackupSchedule {
    /// The interval between two backups.
    pub every_ms: u64,
    /// Every backup stays restorable for at least this long.
    pub keep_ms: u64,
    /// The age at which a chain is followed by a new one.
    pub full_every_ms: u64,
    /// The highest rate in bytes per second.
    pub limit: Option<u64>,
    /// The retention tiers, as (period in ms, count). They keep backups beyond `keep_ms`.
    #[serde(default)]
    #[ts(optional = nullable)]
    pub tiers: Option<Vec<(u64, u32)>>,
    /// The number of intact backups that is kept at any age, unless it is the default.
    #[serde(default)]
    #[ts(optional = nullable)]
    pub keep_min: Option<u32>,
}

/// The options of one backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct BackupRequest {
    /// Whether it starts a new chain.
    pub is_full: bool,
    /// The highest rate in bytes per second. The default is that of the schedule.
    pub limit: Option<u64>,
}

/// One backup, and its snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
pub struct BackupRun {
    /// The identity of the snapshot, which is taken after this record exists.
    pub identity: SnapshotIdentity,
    /// The name of the snapshot.
    pub name: String,
    /// When the backup started, in ms of cluster time.
    pub started_ms: u64,
    /// The options with which the backup was requested.
    pub request: BackupRequest,
}

/// A change of a backup job. A job exists while it has a schedule, a request or a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(tag = "step", rename_all = "snake_case", deny_unknown_fields)]
pub enum BackupStep {
    /// Sets or removes the schedule.
    Schedule {
        /// The new schedule.
        schedule: Option<BackupSchedule>,
    },
    /// Asks for a backup, and forgets the last failure.
    Request {
        /// The options of the requested backup.
        request: BackupRequest,
    },
    /// Starts the backup that is requested or scheduled, unless one is running.
    Start {
        /// A random identity for its snapshot.
        identity: SnapshotIdentity,
        /// A name for its snapshot.
        name: String,
    },
    /// Replaces the status of the backup job.
    Report {
        /// The new status.
        status: JobStatus,
    },
    /// Records that the target has the whole backup, and releases the previous snapshot.
    Finish {
        /// The identity of the running backup.
        identity: SnapshotIdentity,
    },
    /// Abandons the running and the requested backup.
    Cancel {},
    /// Gives up the snapshots of the job. A running backup starts again, and the next is a full one.
    Release {},
}

/// A backup that is being restored into a new volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[ts(rename = "RestoreJobRecord")]
pub struct RestoreJob {
    /// The volume. Unless it has a `fill`, it cannot be used until the restore is done.
    pub volume: VolumeId,
    /// The backup that is being restored.
    pub source: RestoreSource,
    /// The position in the chain, and the byte of that backup, from which the restore resumes.
    pub position: (u32, u64),
    /// The ranges whose objects were damaged and have been skipped, as (offset, length) in bytes.
    pub missing: Vec<(u64, u64)>,
    /// Whether the volume has been released to the operator.
    pub is_done: bool,
    /// The status of the restore.
    pub status: JobStatus,
    /// The plan of a restore into an existing volume. It is absent if the restore has created its
    /// volume.
    #[serde(default)]
    #[ts(optional = nullable)]
    pub in_place: Option<InPlaceRestore>,
}

/// The snapshots of a restore into an existing volume. They are held until it is done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct InPlaceRestore {
    /// The snapshot that saves the volume's content from before the restore. It stays only if the
    /// volume keeps the restored content.
    pub saved: PlannedSnapshot,
    /// The snapshot that receives the restored content, if the backup is restored as a snapshot.
    /// The volume then returns to `saved`.
    pub result: Option<PlannedSnapshot>,
}

/// A snapshot that a job takes, or has taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct PlannedSnapshot {
    /// The identity that the snapshot will have.
    pub identity: SnapshotIdentity,
    /// The name that the snapshot will have.
    pub name: String,
}

impl InPlaceRestore {
    /// Iterates over its snapshots, which may not exist yet.
    pub(crate) fn snapshots(&self) -> impl Iterator<Item = &PlannedSnapshot> {
        std::iter::once(&self.saved).chain(&self.result)
    }
}

/// The backup that a restore reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(deny_unknown_fields)]
pub struct RestoreSource {
    /// The name of the target.
    pub target: String,
    /// The name of the volume in the target.
    pub volume: String,
    /// The name of the chain.
    pub chain: String,
    /// The position of the backup in its chain; 0 for the full one.
    pub sequence: u32,
    /// The name of the backup.
    pub snapshot: String,
    /// Whether damaged objects are skipped instead of failing the restore.
    pub skips_damage: bool,
    /// Makes this a test restore, whose volume is compared with this digest and then deleted.
    #[serde(default)]
    #[ts(optional = nullable)]
    pub digest: Option<Hex<32>>,
}

/// A change of a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, TS)]
#[serde(tag = "step", rename_all = "snake_case", deny_unknown_fields)]
pub enum RestoreStep {
    /// Exports the volume, and fences the earlier attempt.
    Open {
        /// The temporary export through which the restore writes.
        export: JobExport,
    },
    /// Records what is durable. It is rejected unless the transfer still has its export.
    Advance {
        /// The ID of the attempt that reports, which must still own the volume's export.
        transfer: TransferId,
        /// The new position.
        position: (u32, u64),
        /// All ranges that have been skipped.
        missing: Vec<(u64, u64)>,
        /// Whether the restore is complete.
        is_done: bool,
    },
    /// Replaces the status of the restore.
    Report {
        /// The new status.
        status: JobStatus,
    },
    /// Ends a restore that is not done: a new volume is deleted, and an existing one gets its content
    /// back. A volume that has clients stays, and its restore continues on demand. For a restore that is
    /// done, it only removes the record.
    Cancel {},
    /// Begins the snapshot of an existing volume's content, which must precede `Open`.
    Save {},
    /// Begins the snapshot of the restored content. It is rejected unless the transfer has its export.
    Seal {
        /// The ID of the attempt that reports, which must still own the volume's export.
        transfer: TransferId,
    },
    /// Lets clients use the volume while it is restored. Later, it changes how the restore continues.
    Serve {
        /// Whether only the ranges that clients ask for are fetched.
        is_on_demand: bool,
        /// Whether damaged objects are skipped.
        skips_damage: bool,
    },
    /// Begins an attempt to fill a volume that serves clients, and fences the earlier one.
    Claim {
        /// The new attempt.
        writer: FillWriter,
        /// Whether what earlier attempts have written counts as lost, as far as no client may have used it.
        restarts: bool,
    },
    /// Records what the newest attempt has made durable. Its ranges are (offset, length) in bytes.
    Fill {
        /// The ID of the attempt that reports.
        transfer: TransferId,
        /// The position from which the ranges that are still missing are restored.
        position: (u32, u64),
        /// All ranges that have been skipped.
        skipped: Vec<(u64, u64)>,
        /// Ranges that are complete, and belong to the clients from now on.
        present: Vec<(u64, u64)>,
        /// Ranges that this attempt cannot restore.
        damaged: Vec<(u64, u64)>,
    },
    /// Ends the restore of a volume that serves clients, and lacks nothing any more.
    Finish {},
    /// Cancels a restore as if its volume had clients, because another volume of its group has.
    Keep {},
}

impl Sites {
    /// Returns the mirror that a volume belongs to.
    pub fn mirror_of(&self, volume: VolumeId) -> Option<&Mirror> {
        self.mirrors.iter().find(|mirror| mirror.volumes.contains(&volume))
    }
}

codec_struct!(Sites { remotes, mirrors, targets, backups, restores, damaged since 2, verifications since 2 });
codec_struct!(Remote { name, cluster, urls, ca, sealed });
codec_struct!(JobStatus { progress, error });
codec_struct!(JobError { code, message, next });
codec_struct!(Mirror {
    name,
    key,
    partner,
    partner_name,
    volumes,
    settings,
    created_ms,
    requested_ms,
    state,
    status,
});
codec_struct!(MirrorSettings { every_ms, limit, keep, is_paused, auto_yield since 2 });
codec_enum!(MirrorVolumes: u8 { 1 => Primary { volumes }, 2 => Secondary { volumes } });
codec_struct!(VolumeCopy { name, size_bytes, block_size, policy, key });
codec_struct!(JobExport { peer, endpoint, transfer });
codec_enum!(MirrorStep: u8 {
    1 => Configure { settings },
    2 => Request {},
    3 => Report { status },
    4 => Cut { id, name },
    5 => Meet { theirs },
    6 => Begin { revision, term, from, point, sizes },
    7 => Open { revision, index, export },
    8 => Advance { revision, index, offset },
    9 => Commit { revision, name },
    10 => Demote {},
    11 => Promote { force },
    12 => Resync {},
    13 => Delete {},
    14 since 2 => Abandon { drops_base },
});
codec_struct!(BackupTarget { name, place, is_encrypted, sealed, lock_ms since 2, as_of_ms since 2 });
codec_enum!(BackupPlace: u8 { 1 => Directory { path }, 2 => S3 { bucket, prefix, endpoint, region, ca } });
codec_struct!(BackupJob { volume, target, schedule, request, base, current, status });
codec_struct!(BackupSchedule {
    every_ms,
    keep_ms,
    full_every_ms,
    limit,
    tiers since 2,
    keep_min since 2,
});
codec_struct!(BackupRequest { is_full, limit });
codec_struct!(BackupRun { identity, name, started_ms, request });
codec_enum!(BackupStep: u8 {
    1 => Schedule { schedule },
    2 => Request { request },
    3 => Start { identity, name },
    4 => Report { status },
    5 => Finish { identity },
    6 => Cancel {},
    7 since 2 => Release {},
});
codec_struct!(RestoreJob { volume, source, position, missing, is_done, status, in_place since 2 });
codec_struct!(InPlaceRestore { saved, result });
codec_struct!(PlannedSnapshot { identity, name });
codec_struct!(RestoreSource {
    target,
    volume,
    chain,
    sequence,
    snapshot,
    skips_damage,
    digest since 2,
});
codec_enum!(RestoreStep: u8 {
    1 => Open { export },
    2 => Advance { transfer, position, missing, is_done },
    3 => Report { status },
    4 => Cancel {},
    5 since 2 => Save {},
    6 since 2 => Seal { transfer },
    7 since 6 => Serve { is_on_demand, skips_damage },
    8 since 6 => Claim { writer, restarts },
    9 since 6 => Fill { transfer, position, skipped, present, damaged },
    10 since 6 => Finish {},
    11 since 6 => Keep {},
});
