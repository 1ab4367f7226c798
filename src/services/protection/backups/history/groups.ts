// Finds out which group backups have all their members, and which may still get them. Each volume applies its
// retention alone, and all keep the same instants only if they know that (docs/internals/backups.md).
import type { ClusterState } from '../../../../data/state.ts'
import { backupJobs, unfinishedSnapshots } from '../../../../state/backup-queue.ts'
import type { Archive } from '../format/archive.ts'
import type { Entry } from '../format/catalog.ts'
import { type BackupId, writerOf } from '../format/layout.ts'

/** Returns a key that the backups of one group share: their cluster and the name of their snapshots. */
export function instantOf({ chain, snapshot }: BackupId): string {
  return `${writerOf(chain)}/${snapshot}`
}

/**
 * Returns `entries` with `groupState` set. It lists the target only if one of them is in a group. That
 * listing is later than `state`, so a member that finishes meanwhile is in one of the two.
 */
export async function withGroupStates(
  state: ClusterState,
  archive: Archive,
  entries: Entry[],
): Promise<Entry[]> {
  if (!entries.some(one => one.manifest?.group_size)) return entries
  const jobs = backupJobs(state).filter(job => job.target === archive.name)
  const unfinished = new Set(
    jobs.flatMap(job => unfinishedSnapshots(state, job)).map(one => one.name),
  )
  const members = Map.groupBy(await archive.manifests.names('manifests/'), instantOf)
  return entries.map((entry): Entry => {
    const size = entry.manifest?.group_size
    if (size === undefined) return entry
    const volumes = new Set(members.get(instantOf(entry))?.map(one => one.volume))
    if (volumes.size >= size) return { ...entry, groupState: 'whole' }
    return unfinished.has(entry.snapshot) ? { ...entry, groupState: 'unfinished' } : entry
  })
}
