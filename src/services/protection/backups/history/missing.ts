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
    const jobIn = (state: ClusterState) =>
      state.sites.backups.find(
        one => one.target === this.#archive.name && volumeById(state, one.volume).name === volume,
      )
    const state = await this.#cluster.state()
    const job = jobIn(state)
    if (!job?.base) return null
    const named = await this.#archive.manifests.names(`manifests/${volume}/`)
    if (named.some(one => one.snapshot === job.base!.name)) return null
    const lost = missingBackup(state, job, await this.#archive.backups(null))
    if (!lost) return null
    // A deletion makes the job forget its last backup first, so the job is read again after the listing.
    await this.#cluster.catchUp()
    return jobIn(await this.#cluster.state())?.base?.identity === lost.identity ? lost : null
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
    const backup = missingBackup(state, job, all)
    if (backup) missing.push({ backup: fullName(archive.name, backup), volume: volume.name })
  }
  const [first, ...others] = missing
  if (!first) return
  const more = others.length > 0 ? `, and so have those of ${others.length} more volumes` : ''
  throw new ShoalError('not_found', `the newest backup ${first.backup} has disappeared${more}`, {
    next: `check "shoal history" and the expiry rules of the bucket; then: shoal backup create ${first.volume} --to ${archive.name}`,
  })
}
