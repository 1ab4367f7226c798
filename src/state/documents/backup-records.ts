// The documents in which the cluster keeps what it knows about backups, and cannot leave to their target.
// An intruder can write there (docs/internals/backups.md).
import { newLineage } from '../../common/lineage.ts'
import { Collection } from '../../data/documents.ts'
import type { ClusterState, JobError } from '../../data/state.ts'

/**
 * The damage and the foreign objects that readers have found in a backup target. Each list has only
 * the first few.
 */
export interface TargetFindings {
  /**
   * The objects, versions and delete markers that Shoal has not written, or that were `refused` to
   * a reader.
   */
  rejected: { key: string; version?: string; refused?: boolean }[]
  /** The last backups of the chains that have disappeared, wholly or in part. */
  missing: { volume: string; snapshot: string }[]
  /** The objects that the server has refused to deliver, each with the error's message and next step. */
  withheld?: { key: string; version?: string; message: string; next: string | null }[]
}

/** What readers have found wrong in each backup target. The key is the target's name. */
export const targetFindings = new Collection<TargetFindings>('backup-findings').ownedBy(
  'backup target',
)

/** Why the last deletion of backups has freed no space in a bucket with versions, by the target's name. */
export const keptVersions = new Collection<string>('backup-kept-versions').ownedBy('backup target')

/** The pinned backups as `CHAIN/SEQUENCE`, by `TARGET/VOLUME`. */
export const backupPins = new Collection<string[]>('backup-pins').ownedBy('backup target')

/** The lineage that a restored volume continues, by the ID of the volume (docs/internals/backups.md). */
export const inheritedLineages = new Collection<string>('backup-lineage')

/**
 * For each `TARGET/VOLUME` whose name a new volume has taken over, the ID of that volume. A restore
 * would refuse its newest backup as that of another volume.
 */
export const reusedNames = new Collection<number>('backup-reused-name').ownedBy('backup target')

/**
 * The identity of a job's last backup, by `TARGET/VOLUME_ID`, if that was deleted while the volume was in the
 * recycle bin. The job of such a volume cannot change, so it still names that backup after a restore.
 */
export const deletedBases = new Collection<string>('backup-deleted-base').ownedBy('backup target')

/** The last backup of each chain that a volume has under its former names, by `TARGET/VOLUME_ID`. */
export const formerChains = new Collection<
  { volume: string; chain: string; sequence: number; snapshot: string }[]
>('backup-former-chains').ownedBy('backup target')

/** The objects that a cancelled backup may have left under these `names` of its volume. Times are cluster times. */
export interface Leftovers {
  names: string[]
  /** When a job first saw this record, and when it next tries the deletion. */
  times?: { since_ms: number; due_ms: number }
}

/** The leftovers that are to be deleted, by `TARGET/IDENTITY` of their snapshot. */
export const backupLeftovers = new Collection<Leftovers>('backup-leftovers').ownedBy(
  'backup target',
)

/** What the upkeep of a target has done (src/services/protection/backups/targets/upkeep.ts). */
export interface Upkeep {
  /** Every backup that is kept is locked until this wall-clock time, for a lock of `lock_ms`. */
  locks?: { until_ms: number; lock_ms: number }
  /** The cluster time at which the newest backup had started when the configuration was saved. */
  saved_ms?: number
  /** The digest of the schedules, verifications and mirrors in that configuration. */
  saved_digest?: string
  /** Set once the target has got an excerpt of the configuration, because a project could use it. */
  is_of_projects?: true
  /** Set when a project loses its permission for the target, which may precede the first excerpt. */
  was_of_projects?: true
  error?: JobError
}

/** The upkeep of each backup target. The key is the target's name. */
export const upkeeps = new Collection<Upkeep>('backup-upkeep').ownedBy('backup target')

/** Returns the lineage that the next backup of the volume with this ID will state. */
export function lineageOf(state: ClusterState, id: number): string {
  return inheritedLineages.get(state, String(id)) ?? newLineage(state.cluster_id.slice(0, 8), id)
}

/**
 * The names of the targets whose periodic verification is the default one, because the operator has set none.
 * Its first pass waits for an interval, and neither a dump nor a saved configuration lists it.
 */
export const defaultVerifications = new Collection<true>('default-verification').ownedBy(
  'backup target',
)

/** What the backups of the projects take in a target (src/services/protection/backups/history/usage.ts). */
export interface BackupUsage {
  /** The stored bytes, by `projectKey`. */
  bytes: Record<string, number>
  /** The cluster time of the measurement. */
  measured_ms: number
  /** A number that each completed backup changes. */
  progress: number
  /** Whether backups were deleted by hand since. */
  is_outdated?: boolean
}

/** The usage of each backup target. The key is the target's name. */
export const backupUsages = new Collection<BackupUsage>('backup-usage').ownedBy('backup target')
