// Adds up what the backups of each project take in a target, for its bill. `TargetUpkeep` runs that after
// a round of backups, because it has to list the whole target.
import type { ClusterPort } from '../../../../data/cluster-port.ts'
import type { ClusterState } from '../../../../data/state.ts'
import { backupUsages } from '../../../../state/documents/backup-records.ts'
import { projectKey, projects } from '../../../../state/documents/projects.ts'
import type { Archive } from '../format/archive.ts'
import { Owners } from './owners.ts'

/** The age at which a measurement is repeated, because volumes may have changed their projects. */
const ageMsMax = 86_400_000
/** The longest that a measurement waits for a round of backups to end. */
const roundMsMax = 3_600_000

/** Returns whether the usage of a target has to be measured now. */
export function isUsageDue(state: ClusterState, target: string): boolean {
  if (projects.all(state).size === 0) return false
  const usage = backupUsages.get(state, target)
  const progress = progressOf(state, target)
  if (!usage) return progress !== 0
  const ageMs = Math.abs(state.time_ms - usage.measured_ms)
  const isBusy = state.sites.backups.some(job => job.target === target && job.current)
  const hasChanged = usage.is_outdated === true || usage.progress !== progress
  return ageMs >= ageMsMax || (hasChanged && (!isBusy || ageMs >= roundMsMax))
}

/** Measures the usage of a target, and records it. */
export async function measureUsage(cluster: ClusterPort, archive: Archive): Promise<void> {
  // A deletion that comes after this commit marks the result as outdated.
  await cluster.change(
    backupUsages.edit(archive.name, old => old && { ...old, is_outdated: false }),
  )
  const before = await cluster.state()
  const owners = new Owners(before)
  const bytes: Record<string, number> = {}
  for (const backup of await archive.backups(null)) {
    const project = owners.projectOf(backup)
    if (!project) continue
    const key = projectKey(project)
    bytes[key] = (bytes[key] ?? 0) + (backup.manifest?.stored_bytes ?? 0)
  }
  const progress = progressOf(before, archive.name)
  await cluster.change(
    backupUsages.edit(archive.name, (old, state) => {
      const exists = state.sites.targets.some(one => one.name === archive.name)
      return exists ? { ...old, bytes, progress, measured_ms: state.time_ms } : undefined
    }),
  )
}

/** Has the usage of a target measured again, after the operator has deleted backups. */
export async function invalidateUsage(cluster: ClusterPort, target: string): Promise<void> {
  if (!backupUsages.get(await cluster.state(), target)) return
  await cluster.change(backupUsages.edit(target, old => old && { ...old, is_outdated: true }))
}

function progressOf({ sites }: ClusterState, target: string): number {
  const jobs = sites.backups.filter(job => job.target === target)
  // A sum also changes when a backup ends that began before another.
  return jobs.reduce((sum, job) => (sum + (job.base?.started_ms ?? 0)) % Number.MAX_SAFE_INTEGER, 0)
}
