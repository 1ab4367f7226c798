// Begins backups. Each one begins as a snapshot whose labels ask for it, whether a schedule or the
// operator has taken that snapshot (docs/internals/backups.md). `BackupWriter` uploads these snapshots in
// order.
import type { Labels } from '../../../../common/labels.ts'
import { systemRandom } from '../../../../common/random.ts'
import type { ClusterState, VolumeRecord } from '../../../../data/state.ts'
import { type QueuedBackup, queuedSnapshots, queueLabels } from '../../../../state/backup-queue.ts'
import type { SiteContext } from '../../jobs/job.ts'
import { backupName } from '../format/layout.ts'

/** The backups of one instant to take. `limit` is in bytes per second, for all volumes together. */
export interface BackupRequest extends Omit<QueuedBackup, 'groupSize'> {
  freeze: boolean
}

/** Returns the name and the labels of snapshots that ask for their backups. `nowMs` is the cluster time. */
export function backupSnapshot(
  wanted: QueuedBackup,
  nowMs: number,
): { name: string; labels: Labels } {
  return { name: backupName(nowMs, systemRandom.hex(2)), labels: queueLabels(wanted) }
}

/**
 * Takes one such snapshot of each volume at the same instant, and returns the name that they share.
 * @throws As `Snapshots.create`.
 */
export async function queueBackups(
  { cluster, snapshots }: SiteContext,
  volumes: readonly VolumeRecord[],
  { freeze, ...request }: BackupRequest,
  signal?: AbortSignal,
): Promise<string> {
  const wanted = { ...request, groupSize: volumes.length }
  const { name, labels } = backupSnapshot(wanted, await cluster.nowMs())
  const names = volumes.map(volume => `${volume.name}@${name}`)
  // The limits on snapshot space never stop a backup, but they stop a queue from growing.
  const force = !hasQueue(await cluster.state(), volumes, request.target)
  await snapshots.create(
    { snapshots: names, keep_ms: null, lock_ms: null, freeze, labels, force },
    signal,
  )
  return name
}

function hasQueue(state: ClusterState, volumes: readonly VolumeRecord[], target: string): boolean {
  const jobs = state.sites.backups.filter(
    job => job.target === target && volumes.some(one => one.id === job.volume),
  )
  return jobs.some(job => queuedSnapshots(state, job).length > 0)
}
