// Deletes the backups that a schedule no longer keeps, and extends the locks of the others. `retention.ts`
// decides which those are.
import { ShoalError } from '../../common/errors.ts'
import { keepsLess } from '../../common/retention.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { type BackupJobRecord, type ClusterState, isActive } from '../../data/state.ts'
import { volumeById } from '../../state/sites.ts'
import { backupSchedulesIn } from '../schedule-rules/records.ts'
import type { Archive } from './archive.ts'
import type { Entry } from './catalog.ts'
import { DamageLog } from './damage.ts'
import { type BackupId, clusterTag, isFrom } from './layout.ts'
import { refusalIn } from './objects.ts'
import { adoptPins, knownCatalog } from './pins.ts'
import { expiredPositions, keptBackups, type RetentionRules, tiersOf } from './retention.ts'

/** Returns the backups of a volume to which retention applies: those that this cluster has written. */
export async function ownBackups(
  state: ClusterState,
  archive: Archive,
  volume: string,
): Promise<Entry[]> {
  const all = await knownCatalog(state, archive, volume)
  return all.filter(one => one.chain.includes(clusterTag(state.cluster_id)))
}

/**
 * Checks that the backups outlive the job's own schedule, which they do once a manifest has recorded it.
 * @throws ShoalError `would_lose_data` if a named schedule would delete those of release 1.0 early.
 */
export async function refuseUnrecordedEnd(
  state: ClusterState,
  job: BackupJobRecord,
  open: () => Promise<Archive>,
): Promise<void> {
  const [volume, named] = [volumeById(state, job.volume), backupSchedulesIn(state)(job)]
  if (named.length === 0 || !isActive(volume)) return
  if (
    !keepsLess(
      tiersOf(job.schedule!),
      named.flatMap(one => one.keep),
    )
  )
    return
  const newest = (await ownBackups(state, await open(), volume.name)).at(-1)?.manifest
  const isFromLevel1 = newest && newest.volume_id === undefined
  if (!isFromLevel1) return
  throw new ShoalError(
    'would_lose_data',
    `schedule ${named[0]!.name} would delete older backups of ${volume.name}`,
    {
      why: 'release 1.0 has taken them, and has not recorded for how long they are kept',
      next: `record that with a new backup, then try again: shoal backup create ${volume.name} --to ${job.target} --wait`,
    },
  )
}

/**
 * Applies the retention to the chains before that of `newest`, a backup that has just been completed.
 * Nothing is deleted while expiry is suspended, while it is locked, or while a restore reads it.
 */
export async function expireBackups(
  cluster: ClusterPort,
  archive: Archive,
  newest: BackupId,
  schedules: readonly RetentionRules[],
): Promise<void> {
  const { volume } = newest
  const state = await cluster.state()
  if (state.clock.suspended_ms !== null) return
  const own = await ownBackups(state, archive, volume)
  await adoptPins(cluster, archive.name, own)
  const chains = (await archive.chains(volume, own)).filter(
    chain => chain.includes(clusterTag(state.cluster_id)) && chain < newest.chain,
  )
  let count = 0
  const refusals: unknown[] = []
  for (const start of expiredPositions(volume, chains, own, schedules)) {
    const { restores } = (await cluster.state()).sites
    if (restores.some(one => !one.is_done && isFrom(one.source, start))) continue
    if ((await archive.lockedUntil(start)) !== null) continue
    try {
      await archive.deleteFrom(start)
      count += own.filter(one => isFrom(one, start)).length
    } catch (thrown) {
      // An object that an intruder has locked must not keep the other chains.
      refusals.push(refusalIn(thrown))
    }
  }
  if (count > 0) await reportExpiry(cluster, archive, volume, `${count} of the ${own.length}`)
  if (refusals.length > 0) throw refusals[0]
}

async function reportExpiry(cluster: ClusterPort, archive: Archive, volume: string, share: string) {
  await cluster.propose({
    type: 'record_event',
    severity: 'info',
    code: 'backups_expired',
    subject: `backup target ${archive.name}`,
    message: `retention has deleted ${share} backups of ${volume} in ${archive.name}`,
  })
  await new DamageLog(cluster, archive).forgetDeleted()
}

/**
 * In an immutable target, extends the locks of `newest`, of the pinned backups and of those that `schedules`
 * keep, each with all that it builds on.
 */
export async function protectBackups(
  cluster: ClusterPort,
  archive: Archive,
  newest: BackupId,
  schedules: readonly RetentionRules[],
): Promise<void> {
  if (!archive.bucket.locks) return
  const own = await ownBackups(await cluster.state(), archive, newest.volume)
  const kept = keptBackups(own, schedules)
  const needed = own.filter(one => !one.isVoid && (kept.has(one) || isFrom(one, newest)))
  const refusals: unknown[] = []
  for (const members of Map.groupBy(needed, one => one.chain).values())
    await archive.extendLocks(members.at(-1)!).catch(thrown => refusals.push(refusalIn(thrown)))
  if (refusals.length > 0) throw refusals[0]
}
