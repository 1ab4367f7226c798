// Finds out whether a target still has the newest backup that the cluster has written to it. A target lists
// only what it has, so after an expiry rule or an intruder has removed backups, the rest looks intact.

import { ShoalError } from '../../../../common/errors.ts'
import type { ClusterPort } from '../../../../data/cluster-port.ts'
import { type BackupJobRecord, type ClusterState, isActive } from '../../../../data/state.ts'
import type { Write } from '../../../../data/transaction.ts'
import { deletedBases } from '../../../../state/documents/backup-records.ts'
import { backupSchedulesIn, scheduleProgress } from '../../../../state/schedules/records.ts'
import { reservedVolumes, volumeById } from '../../../../state/sites.ts'
import type { Archive } from '../format/archive.ts'
import type { Entry } from '../format/catalog.ts'
import { fullName } from '../format/layout.ts'

/**
 * Returns the job's last backup if the target lacks it, and otherwise null. `all` are the backups of every
 * volume, listed after `state` was read.
 */
function missingBackup(
  state: ClusterState,
  { volume, target, base }: BackupJobRecord,
  all: readonly Entry[],
) {
  if (!base || deletedBases.get(state, `${target}/${volume}`) === base.identity) return null
  const { name } = volumeById(state, volume)
  const namesakes = all.filter(one => one.snapshot === base.name)
  if (namesakes.some(one => one.volume === name)) return null
  // The volume may have been renamed since. The other namesakes belong to its group.
  if (namesakes.some(one => one.manifest?.identity === base.identity)) return null
  return { volume: name, snapshot: base.name, identity: base.identity }
}

/**
 * Returns the last backups of `jobs` that the listing `all` lacks, and that their jobs still rely on. A
 * deletion makes the job forget its last backup first, so the jobs are read again after the listing.
 */
async function confirmLost(
  jobs: readonly BackupJobRecord[],
  all: readonly Entry[],
  cluster: ClusterPort,
) {
  if (jobs.length === 0) return []
  await cluster.catchUp()
  const state = await cluster.state()
  const keyOf = ({ volume, target, base }: BackupJobRecord) =>
    `${target}/${volume}/${base?.identity}`
  const earlier = new Set(jobs.map(keyOf))
  const unchanged = state.sites.backups.filter(job => earlier.has(keyOf(job)))
  return unchanged.flatMap(job => missingBackup(state, job, all) ?? [])
}

/** The last backup that each job has written to one target. */
export class NewestBackups {
  readonly #cluster: ClusterPort
  readonly #archive: Archive

  constructor(cluster: ClusterPort, archive: Archive) {
    this.#cluster = cluster
    this.#archive = archive
  }

  /** Returns the last backup of the volume named `volume` if the target lacks it, and otherwise null. */
  async lost(volume: string) {
    const state = await this.#cluster.state()
    const job = state.sites.backups.find(
      one => one.target === this.#archive.name && volumeById(state, one.volume).name === volume,
    )
    if (!job?.base) return null
    const named = await this.#archive.manifests.names(`manifests/${volume}/`)
    if (named.some(one => one.snapshot === job.base!.name)) return null
    const all = await this.#archive.backups(null)
    if (!missingBackup(state, job, all)) return null
    return (await confirmLost([job], all, this.#cluster))[0] ?? null
  }

  /**
   * Makes each job forget its last backup if that has one of the `identities`. The backup is then not
   * missed, and a schedule takes another at once.
   */
  async forget(identities: ReadonlySet<string | undefined>): Promise<void> {
    const target = this.#archive.name
    const lastIn = ({ sites }: ClusterState) =>
      sites.backups.filter(
        job => job.target === target && job.base && identities.has(job.base.identity),
      )
    for (const { volume } of lastIn(await this.#cluster.state())) {
      await this.#cluster.change(state => {
        const job = lastIn(state).find(one => one.volume === volume)
        return job ? forgettingWrites(state, job) : []
      })
    }
  }
}

function forgettingWrites(state: ClusterState, job: BackupJobRecord): Write[] {
  const { volume, target, base } = job
  if (!isActive(volumeById(state, volume)))
    return [deletedBases.write(state, `${target}/${volume}`, base!.identity, volume)]
  // A group is captured again as a whole.
  const groups = backupSchedulesIn(state)(job).filter(one => one.group)
  return [
    { type: 'change_backup', volume, target, change: { step: 'release' } },
    ...groups.map(({ name }) => scheduleProgress.write(state, name, undefined)),
  ]
}

/**
 * Checks the last backups of `jobs`, which are of `state`, except those of volumes that cannot be backed up
 * again at present.
 * @throws ShoalError `not_found` if the target lacks one.
 */
export async function refuseMissing(
  state: ClusterState,
  jobs: readonly BackupJobRecord[],
  archive: Archive,
  cluster: ClusterPort,
): Promise<void> {
  const all = await archive.backups(null)
  const reserved = reservedVolumes(state)
  const absent = jobs.filter(job => {
    const volume = volumeById(state, job.volume)
    return isActive(volume) && !reserved.has(volume.id) && missingBackup(state, job, all)
  })
  const missing = (await confirmLost(absent, all, cluster)).map(backup => ({
    backup: fullName(archive.name, backup),
    volume: backup.volume,
  }))
  const [first, ...others] = missing
  if (!first) return
  const more = others.length > 0 ? `, and so have those of ${others.length} more volumes` : ''
  throw new ShoalError('not_found', `the newest backup ${first.backup} has disappeared${more}`, {
    next: `check "shoal history" and the expiry rules of the bucket; then: shoal backup create ${first.volume} --to ${archive.name}`,
  })
}
