// The schemas of the views in this folder, with which the API serializes its replies. The services
// derive their types from them, with imports of types only.

import { Type } from 'typebox'
import {
  LimitsSchema,
  Model,
  Nullable,
  ProjectIoSchema,
  SettingsOf,
  SnapshotLimit,
} from '../../common/schemas.ts'
import { volumeSettings } from '../../common/settings/volume.ts'
import { startedTask } from '../tasks/schemas.ts'
import { absenceCauses } from './redundancy.ts'

/** The schema of `Fill`. */
export const FillSchema = Model(
  'Fill',
  { space_percent: Type.Integer(), inode_percent: Type.Integer() },
  {
    description:
      'the used part of its ext4 or XFS file system; absent unless a peer has mounted that',
  },
)

/** The schema of `BenchView`. */
export const BenchSchema = Type.Object({
  requests: Type.Integer(),
  seconds: Type.Number(),
  requests_per_second: Type.Number(),
  bytes_per_second: Type.Number(),
  p50_us: Type.Integer({ description: 'median latency in microseconds' }),
  p99_us: Type.Integer(),
  p999_us: Type.Integer(),
  max_us: Type.Integer(),
})

/** The schema of `CompressionView`. */
export const CompressionSchema = Model('Compression', {
  volume: Type.String(),
  compressed: Type.Boolean(),
  used: Nullable(Type.Integer({ description: 'bytes without redundancy; null if not measured' })),
  logical: Nullable(Type.Integer({ description: '`used` before compression' })),
  pending_disks: Type.Array(Type.Integer(), {
    description: 'the disks that have not finished the last request to compress the volume',
  }),
  silent_disks: Type.Array(Type.Integer(), { description: 'the in-sync disks that did not reply' }),
  ...startedTask,
})

/** The schema of `SchemeView`. */
export const SchemeSchema = Model('Scheme', {
  policy: Type.String(),
  redundancy: Type.String(),
  tolerates: Type.Integer({ description: 'replicas or shards of a block that can be lost' }),
})

/** The schema of `ConversionView`. */
export const ConversionSchema = Model('Conversion', {
  volume: Type.String(),
  from: SchemeSchema,
  to: SchemeSchema,
  state: Type.Enum(['planned', 'running', 'done']),
  task: Type.Optional(
    Type.String({
      description: 'while it is running; GET /v1/tasks/{id} has its progress and its outcome',
    }),
  ),
  space: Nullable(
    Model(
      'SpaceNeed',
      { needed: Type.Integer(), available: Type.Integer() },
      {
        description: 'bytes to copy, and the room for them; null if the change had started before',
      },
    ),
  ),
})

/** The schema of `DiskLayout`. */
export const DiskLayoutSchema = Type.Object({
  disk: Type.Integer(),
  peer: Type.String(),
  rack: Type.String(),
  zone: Type.String(),
  extents: Type.Integer({ description: 'extents with a replica on this disk' }),
})

/** The schema of `GroupLayout`. */
export const GroupLayoutSchema = Type.Object({
  index: Type.Integer(),
  extents: Type.Integer(),
  disks: Type.Array(Type.Integer()),
  in_sync: Type.Array(Type.Integer()),
  joining: Nullable(Type.Integer({ description: 'the disk that is being synchronized' })),
})

/** The schema of `VolumeLayout`. */
export const VolumeLayoutSchema = Type.Object({
  volume: Type.String(),
  policy: Type.String(),
  extent_bytes: Type.Integer(),
  extents: Type.Integer(),
  disks: Type.Array(DiskLayoutSchema),
  groups: Type.Array(GroupLayoutSchema),
})

/** The schema of `PolicyRecoveryView`. */
export const PolicyRecoverySchema = Type.Object({
  plan: Type.String({ description: 'identifies this exact loss; pass it as `accept` to proceed' }),
  resumed: Type.Integer({ description: 'PGs that continue from stale replicas or too few shards' }),
  abandoned: Type.Integer({ description: 'PGs that restart empty' }),
  refused: Type.Integer({ description: 'PGs that changed meanwhile' }),
  /**
   * The affected volumes, each with the size of its ranges that may become stale and of those that
   * are lost.
   */
  volumes: Type.Array(
    Type.Object({ name: Type.String(), stale_bytes: Type.Integer(), lost_bytes: Type.Integer() }),
  ),
  discarded: Type.Array(Type.Integer(), { description: 'offline disks whose data is discarded' }),
})

/** The labels of a volume. */
export const LabelsSchema = Type.Record(Type.String(), Type.String({ minLength: 0 }))

/** The schema of `DeletedVolumeView`. */
export const DeletedVolumeSchema = Model('DeletedVolume', {
  name: Type.String({ description: 'NAME~ID, which is unique' }),
  former_name: Type.String(),
  id: Type.Integer(),
  size: Type.Integer({ description: 'bytes' }),
  used: Nullable(
    Type.Integer({
      description:
        'bytes that the volume and its snapshots store, without redundancy; null if not measured',
    }),
  ),
  policy: Type.String(),
  snapshots: Type.Array(Type.String()),
  labels: LabelsSchema,
  deleted_at: Type.String(),
  expires_at: Type.String({ description: 'when the volume is purged automatically' }),
})

/** The schema of `RedundancyView`. */
export const RedundancySchema = Type.Object({
  width: Type.Integer({ description: 'the replicas or shards of a complete placement group' }),
  available: Type.Integer({ description: 'the fewest that any group has available and in sync' }),
  spare_for_writes: Type.Integer({ description: 'how many more may fail before writes block' }),
  spare_for_data: Type.Integer({ description: 'how many more may be lost without losing data' }),
  groups: Type.Integer(),
  degraded_groups: Type.Integer(),
  absent: Type.Array(
    Type.Object({
      disk: Type.Integer(),
      peer: Type.String(),
      cause: Type.Enum([...absenceCauses]),
      groups: Type.Integer(),
      rebuild_ms: Nullable(Type.Integer({ description: 'the earliest start of the rebuild' })),
      is_irreplaceable: Type.Boolean({ description: 'no other disk may take its replicas' }),
    }),
  ),
})

const ScrubResult = Model('ScrubResult', {
  blocks: Type.Integer({ description: 'blocks read and verified' }),
  bad: Type.Integer({ description: 'corrupt blocks' }),
  repaired: Type.Integer(),
  lost: Type.Integer({ description: 'blocks with no good replica' }),
  postponed: Type.Integer({ description: 'corrupt blocks whose repair was postponed' }),
  metadata: Type.Integer({ description: 'metadata errors found and repaired' }),
})

/** The schema of `DiskScrubView`. */
export const DiskScrubSchema = Model('DiskScrub', {
  disk: Type.Integer(),
  peer: Type.String(),
  /** What the scrub has found on this disk, or null until the disk has finished. */
  result: Nullable(ScrubResult),
  running: Nullable(
    Model(
      'ScrubProgress',
      {
        done: Type.Integer({ description: 'bytes' }),
        total: Type.Integer({ description: 'bytes' }),
        eta_s: Nullable(Type.Integer()),
      },
      { description: 'the progress that the peer last reported, a few seconds ago' },
    ),
  ),
  is_away: Type.Boolean({
    description: 'the disk or its peer is down; the scrub resumes when it returns',
  }),
})

/** The schema of `ScrubView`. */
export const ScrubSchema = Model('Scrub', {
  id: Type.Integer(),
  asked_at: Type.String(),
  is_done: Type.Boolean(),
  disks: Type.Array(DiskScrubSchema),
  ...startedTask,
})

/** The schema of `CheckView`. */
export const CheckSchema = Model('DiskCheck', {
  /** ID of the check. If none was specified, the ID of whichever scrub is running. */
  id: Nullable(Type.Integer()),
  running: Nullable(
    Model('ScrubProgress', {
      done: Type.Integer({ description: 'bytes' }),
      total: Type.Integer({ description: 'bytes' }),
      bad_blocks: Type.Integer(),
      eta_s: Nullable(Type.Integer()),
    }),
  ),
  result: Nullable(ScrubResult),
  ...startedTask,
})

/** The schema of `AttachmentView`. */
export const AttachmentSchema = Model('Attachment', {
  peer: Type.String(),
  via: Type.String(),
  read_only: Type.Boolean(),
  generation: Type.Integer(),
  transient: Type.Boolean({ description: 'it ends when its host boots' }),
})

/** A snapshot schedule of a volume. */
export const ScheduleSchema = Model('SnapshotSchedule', {
  volume: Type.String(),
  every_ms: Type.Integer(),
  keep: Type.Array(Model('RetentionTier', { period_ms: Type.Integer(), count: Type.Integer() }), {
    description: 'each tier keeps the first snapshot of the latest `count` periods that have one',
  }),
  lock_ms: Nullable(Type.Integer({ description: 'the time for which each snapshot is locked' })),
})

/** An NBD export. `uri` is the address that clients connect to. */
export const ExportSchema = Model('Export', {
  id: Type.Integer(),
  volume: Type.String(),
  peer: Type.String(),
  kind: Type.String(),
  uri: Type.String(),

  name_reserved: Type.Optional(Type.Boolean({ description: 'the name without the ID is refused' })),
})

/** A name that is reserved for the old clients of a volume or a snapshot. */
export const ReservedNameSchema = Model('ReservedName', {
  name: Type.String(),
  kind: Type.Enum(['nbd', 'iscsi', 'share']),
  owner_id: Type.Integer({ description: 'the ID of the volume or the snapshot that may use it' }),
  since: Type.String(),
})

/** A volume. */
export const VolumeSchema = Model('Volume', {
  name: Type.String(),
  id: Type.Integer(),
  size: Type.Integer({ description: 'bytes' }),
  used: Nullable(
    Type.Integer({
      description:
        'bytes that the volume and its snapshots store, without redundancy but with the excess parity of sparse rows; null if not measured',
    }),
  ),
  stored: Nullable(
    Type.Integer({ description: 'bytes on the disks, with all replicas or parity' }),
  ),
  logical: Nullable(Type.Integer({ description: '`used` before compression' })),
  fill: Type.Optional(FillSchema),
  used_is_estimate: Type.Boolean({
    description:
      'some replicas could not be counted because they are offline, being rebuilt or moving',
  }),
  block_size: Type.Integer(),
  policy: Type.String(),
  redundancy: Type.String({ description: 'the scheme of the policy, such as 3 replicas or 4+2' }),
  conversion: Nullable(
    Type.Object(
      { from: Type.String(), to: Type.String(), percent: Type.Integer() },
      { description: 'the change of policy that is in progress' },
    ),
  ),
  state: Type.Enum(
    [
      'ok',
      'degraded',
      'blocked',
      'empty',
      'unknown',
      'incomplete',
      'deleted',
      'deleting',
      'retained',
    ],
    {
      description:
        'an incomplete volume is still being filled by an import, a stream, a restore or a new mirror, and only during a restore can it be used; a deleted volume is in the recycle bin; a retained one was purged, but clones depend on its snapshots; a restricted client knows no state',
    },
  ),
  /**
   * The volume's own settings. Other fields repeat some of them, or add what the policy
   * contributes.
   */
  settings: SettingsOf(volumeSettings),
  /** The limits in force, including those that come from the policy. */
  limits: LimitsSchema,
  own_limits: { ...LimitsSchema, description: '`limits` without those of the policy' },
  /** The limits of its project, which apply as well. */
  project_limits: Type.Optional(ProjectIoSchema),
  /** The limit in force on what only its snapshots hold: a size, or a percentage of `size`. */
  snapshot_space_max: SnapshotLimit,
  /**
   * The volume's own limit on the space of its snapshots, without the one that comes from its
   * policy.
   */
  own_snapshot_space_max: SnapshotLimit,
  weight: Type.Integer({ description: 'share of a busy disk, relative to other volumes' }),
  encrypted: Type.Boolean({ description: 'all of its own data is encrypted' }),
  key_id: Nullable(Type.String({ description: 'identifies the key with which it is written' })),
  thick: Type.Boolean({ description: 'space is reserved for all of its blocks' }),
  compressed: Type.Boolean({ description: 'the stores compress its cold data' }),
  cached: Type.Boolean({ description: 'its reads use the cache of its peer, if that has one' }),
  protected: Type.Boolean({ description: 'deleting the volume is refused' }),
  shared: Type.Boolean({ description: 'several peers may attach or export the volume at once' }),
  handover: Type.Boolean({ description: 'two peers have it attached for a live migration' }),
  /** The oldest attachment, which is the only one unless the volume is shared. */
  attached: Nullable(AttachmentSchema),
  attachments: Type.Array(AttachmentSchema, {
    description: 'oldest first; `attached` is the first',
  }),
  head: Nullable(Type.String({ description: 'the peer through which all I/O passes' })),
  fencing: Type.Array(Type.String(), {
    description: 'peers that are being fenced, and whose writes may still take effect',
  }),
  /** Peers whose device fails with EIO because it was fenced or taken over. */
  fenced: Type.Array(Type.String()),
  exports: Type.Array(ExportSchema),
  parent: Nullable(
    Type.Object({
      snapshot: Type.String({ description: 'the VOLUME@SNAPSHOT that this clone depends on' }),
      deleted: Type.Boolean(),
      flattening: Type.Boolean(),
      weaker_policy: Nullable(
        Type.String({
          description: "a policy of inherited data that survives fewer failures than the clone's",
        }),
      ),
      unencrypted: Type.Boolean({
        description: 'the clone is encrypted, but inherits data that is not',
      }),
    }),
  ),
  expires_at: Type.Optional(
    Nullable(Type.String({ description: 'when the clone is purged, unless it is in use' })),
  ),
  keep_ms: Type.Optional(
    Nullable(Type.Integer({ description: 'the lifetime that the clone was last given' })),
  ),
  snapshots: Type.Array(Type.String(), { description: 'their names after the @, oldest first' }),
  schedules: Type.Array(ScheduleSchema),
  labels: LabelsSchema,
  former_names: Type.Array(Type.String(), { description: 'its latest names before a rename' }),
  created_at: Type.String(),
})

/** The schema of `RollbackResult`. */
export const RollbackSchema = Type.Object({
  snapshots: Type.Array(Type.String()),
  undo_snapshots: Type.Array(Type.String(), {
    description: 'they have the earlier content, in the order of `snapshots`',
  }),
  others: Type.Array(Type.String(), {
    description: 'the snapshots of further volumes that were taken at the same instant',
  }),
  lost_members: Type.Integer({
    description: 'the number of snapshots that were taken at the same instant, and no longer exist',
  }),
})
