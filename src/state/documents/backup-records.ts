// The documents in which the cluster keeps what it knows about backups, and cannot leave to their target.
// An intruder can write there (decision 0118).
import { Collection } from '../../data/documents.ts'

/** What the readers of a target have found. Each list has only the first few. */
export interface TargetFindings {
  /** The objects, versions and delete markers that Shoal has not written. */
  rejected: { key: string; version?: string }[]
  /** The last backups of the chains that have disappeared, wholly or in part. */
  missing: { volume: string; snapshot: string }[]
  /** The objects that the server has refused to deliver, each with the error's message and next step. */
  withheld?: { key: string; version?: string; message: string; next: string | null }[]
}

/** By the name of the target. */
export const targetFindings = new Collection<TargetFindings>('backup-findings')

/** The pinned backups as `CHAIN/SEQUENCE`, by `TARGET/VOLUME`. */
export const backupPins = new Collection<string[]>('backup-pins')

/** The lineage that a restored volume continues, by the ID of the volume (decision 0119). */
export const inheritedLineages = new Collection<string>('backup-lineage')

/** The ID of the volume whose newest backup a restore would refuse as a new one, by `TARGET/VOLUME`. */
export const reusedNames = new Collection<number>('backup-reused-name')
