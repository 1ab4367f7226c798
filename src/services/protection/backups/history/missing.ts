// Finds out whether a target still has the newest backup that the cluster has written to it. A target lists
// only what it has, so after an expiry rule or an intruder has removed backups, the rest looks intact.
import { ShoalError } from '../../../../common/errors.ts'
import { type BackupJobRecord, type ClusterState, isActive } from '../../../../data/state.ts'
import { reservedVolumes, volumeById } from '../../../../state/sites.ts'
import type { Archive } from '../format/archive.ts'
import type { Entry } from '../format/catalog.ts'
import { fullName } from '../format/layout.ts'

/**
 * Returns the name of the job's last backup if the target lacks it, and otherwise null. `all` are the backups
 * of every volume, listed after `state` was read.
 */
export function missingBackup(
  state: ClusterState,
  { volume, base }: BackupJobRecord,
  target: string,
  all: readonly Entry[],
): string | null {
  if (!base) return null
  const { name } = volumeById(state, volume)
  const namesakes = all.filter(one => one.snapshot === base.name)
  if (namesakes.some(one => one.volume === name)) return null
  // The volume may have been renamed since. The other namesakes belong to its group.
  if (namesakes.some(one => one.manifest?.identity === base.identity)) return null
  return fullName(target, { volume: name, snapshot: base.name })
}

/**
 * Checks the last backups of `jobs`, except those of volumes that cannot be backed up again at present.
 * @throws ShoalError `not_found` if the target lacks one.
 */
export async function refuseMissing(
  state: ClusterState,
  jobs: readonly BackupJobRecord[],
  archive: Archive,
): Promise<void> {
  const all = await archive.backups(null)
  const reserved = reservedVolumes(state)
  const missing: { backup: string; volume: string }[] = []
  for (const job of jobs) {
    const volume = volumeById(state, job.volume)
    if (!isActive(volume) || reserved.has(volume.id)) continue
    const backup = missingBackup(state, job, archive.name, all)
    if (backup) missing.push({ backup, volume: volume.name })
  }
  const [first, ...others] = missing
  if (!first) return
  const more = others.length > 0 ? `, and so have those of ${others.length} more volumes` : ''
  throw new ShoalError('not_found', `the newest backup ${first.backup} has disappeared${more}`, {
    next: `check "shoal history" and the expiry rules of the bucket; then: shoal backup create ${first.volume} --to ${archive.name}`,
  })
}
