// Deletes the backups that a schedule no longer keeps, and extends the locks of the others. `retention.ts`
// decides which those are.

import { ShoalError } from '../../common/errors.ts'
import { invariant } from '../../common/invariant.ts'
import { mutant } from '../../common/mutants.ts'
import { keepsLess, tiersOf } from '../../common/retention.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import {
  type BackupJobRecord,
  type ClusterState,
  isActive,
  type VolumeRecord,
} from '../../data/state.ts'
import { volumeNamed } from '../../data/state-delta.ts'
import { volumeById } from '../../state/sites.ts'
import { backupSchedulesIn } from '../schedule-rules/records.ts'
import type { Archive } from './archive.ts'
import type { Entry } from './catalog.ts'
import { DamageLog } from './damage.ts'
import { type BackupId, clusterTag, isFrom } from './layout.ts'
import { foreignChains, originOfVolume } from './lineages.ts'
import { refusalIn } from './objects.ts'
import { knownCatalog, Pins } from './pins.ts'
import { expiredPositions, keptBackups, type RetentionRules } from './retention.ts'

/** A backup that has just been completed. Its volume may have been renamed since. */
export interface NewBackup extends BackupId {
  of: VolumeRecord
}

/**
 * Returns the backups under a name that this cluster has written. Retention applies to those that are `own`:
 * the `others` are of an earlier volume of that name.
 */
export async function writtenBackups(
  state: ClusterState,
  archive: Archive,
  name: string,
  volume = volumeNamed(state, name),
): Promise<{ own: Entry[]; others: Entry[] }> {
  const catalog = await knownCatalog(state, archive, name)
  const all = catalog.filter(one => one.chain.includes(clusterTag(state.cluster_id)))
  const foreign = volume ? foreignChains(all, originOfVolume(state, volume)) : new Set()
  // A backup of release 1.0 gets its lineage from the next one, which may not exist yet.
  const isOwn = ({ chain }: Entry) =>
    !foreign.has(chain) || all.every(one => one.manifest?.volume_id === undefined)
  return { own: all.filter(isOwn), others: all.filter(one => !isOwn(one)) }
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
  const newest = (await writtenBackups(state, await open(), volume.name)).own.at(-1)?.manifest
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
  newest: NewBackup,
  schedules: readonly RetentionRules[],
): Promise<void> {
  const { volume } = newest
  const state = await cluster.state()
  if (state.clock.suspended_ms !== null) return
  const { own, others } = await writtenBackups(state, archive, volume, newest.of)
  await new Pins(cluster, archive).adopt([...own, ...others])
  const chains = (await archive.chains(volume, own)).filter(
    chain =>
      chain.includes(clusterTag(state.cluster_id)) &&
      chain < newest.chain &&
      others.every(one => one.chain !== chain),
  )
  let count = 0
  const refusals: unknown[] = []
  for (const start of expiredPositions(volume, chains, own, schedules)) {
    const { restores } = (await cluster.state()).sites
    if (restores.some(one => !one.is_done && isFrom(one.source, start))) continue
    invariant(!isFrom(newest, start), 'retention keeps the backup that has just been completed')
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
  newest: NewBackup,
  schedules: readonly RetentionRules[],
): Promise<void> {
  if (mutant('LocksNotExtended')) return
  if (!archive.bucket.locks) return
  const state = await cluster.state()
  const { own, others } = await writtenBackups(state, archive, newest.volume, newest.of)
  const kept = keptBackups(own, schedules)
  const needed = own.filter(one => !one.isVoid && (kept.has(one) || isFrom(one, newest)))
  const refusals: unknown[] = []
  for (const members of Map.groupBy(
    [...needed, ...others.filter(one => one.isPinned)],
    one => one.chain,
  ).values())
    await archive.extendLocks(members.at(-1)!).catch(thrown => refusals.push(refusalIn(thrown)))
  if (refusals.length > 0) throw refusals[0]
}
