// Deletes the backups that a schedule no longer keeps, and extends the locks of the others. `retention.ts`
// decides which those are.

import { ShoalError } from '../../../../common/errors.ts'
import { invariant } from '../../../../common/invariant.ts'
import { mutant } from '../../../../common/mutants.ts'
import { keepsLess } from '../../../../common/retention.ts'
import type { ClusterPort } from '../../../../data/cluster-port.ts'
import {
  type BackupJobRecord,
  type ClusterState,
  isActive,
  type VolumeRecord,
} from '../../../../data/state.ts'
import { exportsFrom } from '../../../../state/documents/backup-exports.ts'
import { lineageOf } from '../../../../state/documents/backup-records.ts'
import { backupTerms } from '../../../../state/schedules/obligations.ts'
import { backupSchedulesIn, type NamedSchedule } from '../../../../state/schedules/records.ts'
import { volumeById } from '../../../../state/sites.ts'
import { refusalIn } from '../../../buckets/bucket.ts'
import type { Archive } from '../format/archive.ts'
import { type Entry, isConfirmed } from '../format/catalog.ts'
import {
  type BackupId,
  clusterTag,
  isFrom,
  manifestPrefix,
  type Position,
} from '../format/layout.ts'
import { DamageLog, damagedIn } from './damage.ts'
import { instantOf } from './groups.ts'
import { FormerChains, inheritedBackups, writtenBackups } from './history.ts'
import { ImageClaims } from './image-claims.ts'
import { Pins } from './pins.ts'
import {
  expiredPositions,
  type JobSchedule,
  jobScheduleOf,
  keptBackups,
  type RetentionRules,
  recordedRules,
  rulesOfTerms,
} from './retention.ts'

/** A backup that has just been completed. Its volume may have been renamed since. */
export interface NewBackup extends BackupId {
  of: VolumeRecord
}

/** Returns a function that lists the schedules of a job. */
export function schedulesIn(state: ClusterState): (job: BackupJobRecord) => JobSchedule[] {
  const schedulesOf = backupSchedulesIn(state)
  return job => schedulesOf(job).map(jobScheduleOf)
}

/**
 * Returns the rules that keep the backups of a job: those that its volume is still owed, and its
 * schedules.
 */
export function retentionOf(state: ClusterState, job: BackupJobRecord): RetentionRules[] {
  const owed = rulesOfTerms(state, backupTerms(state, job.volume, job.target))
  const all = recordedRules([...owed, ...schedulesIn(state)(job)])
  return [...new Map(all.map(one => [JSON.stringify(one), one])).values()]
}

/**
 * Checks that the backups outlive a volume's `own` schedule, which they do once a manifest has recorded it.
 * @throws ShoalError `would_lose_data` if a named schedule would delete those of release 1.0 early.
 */
export async function refuseUnrecordedEnd(
  state: ClusterState,
  own: NamedSchedule,
  open: () => Promise<Archive>,
): Promise<void> {
  const job = { volume: own.owner!, target: own.target! }
  const volume = volumeById(state, job.volume)
  const named = backupSchedulesIn(state)(job).filter(one => one.owner === undefined)
  const remaining = named.flatMap(one => one.keep)
  if (named.length === 0 || !isActive(volume) || !keepsLess(own.keep, remaining)) return
  const newest = (await writtenBackups(state, await open(), volume.name)).own.at(-1)?.manifest
  const lacksRetention = newest && newest.volume_id === undefined
  if (!lacksRetention) return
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
 * Nothing is deleted while expiry is suspended, while it is locked, or while it or its group is being read.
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
  const former = new FormerChains(cluster, archive)
  let count = 0
  const refusals: unknown[] = []
  for (const expired of expiredPositions(volume, chains, own, schedules)) {
    const start = await afterImages(cluster, archive, expired, own)
    if (!start || isBeingRead(await cluster.state(), archive.name, start, own)) continue
    invariant(!isFrom(newest, start), 'retention keeps the backup that has just been completed')
    if ((await archive.lockedUntil(start)) !== null) continue
    try {
      await former.deleteFrom(start)
      count += own.filter(one => isFrom(one, start)).length
    } catch (thrown) {
      // An object that an intruder has locked must not keep the other chains.
      refusals.push(refusalIn(thrown))
    }
  }
  if (count > 0) await reportExpiry(cluster, archive, volume, `${count} of the ${own.length}`)
  // An earlier deletion may have been interrupted before this step.
  await new DamageLog(cluster, archive).forgetDeleted()
  if (refusals.length > 0) throw refusals[0]
}

/** Returns the first position from `start` on that no clone's backup needs, or null if all are needed. */
async function afterImages(
  cluster: ClusterPort,
  archive: Archive,
  start: Position,
  own: readonly Entry[],
): Promise<Position | null> {
  if (!own.some(one => isFrom(one, start) && one.equals?.length)) return start
  const dependent = await new ImageClaims(cluster, archive).newestDependent(start)
  if (!dependent) return start
  const next = { ...start, sequence: dependent.sequence + 1 }
  return own.some(one => isFrom(one, next)) ? next : null
}

/**
 * Returns whether an export or a restore reads a backup from `start` on, or another member of the group of
 * such a backup. `own` are the backups of the volume.
 */
function isBeingRead(
  state: ClusterState,
  target: string,
  start: Position,
  own: readonly Entry[],
): boolean {
  const restores = state.sites.restores.filter(one => !one.is_done)
  const sources = [...exportsFrom(state, target), ...restores].map(one => one.source)
  if (sources.some(source => isFrom(source, start))) return true
  const instants = new Set(sources.filter(source => source.target === target).map(instantOf))
  return own.some(
    one => isFrom(one, start) && one.manifest?.group_size && instants.has(instantOf(one)),
  )
}

async function reportExpiry(cluster: ClusterPort, archive: Archive, volume: string, share: string) {
  await cluster.recordEvent({
    severity: 'info',
    code: 'backups_expired',
    subject: `backup target ${archive.name}`,
    message: `retention has deleted ${share} backups of ${volume} in ${archive.name}`,
  })
}

/**
 * Records the chains of a volume under its former names. In an immutable target, it extends the locks of
 * `newest`, of the pinned backups and of those that `rules` keep.
 */
export async function protectBackups(
  cluster: ClusterPort,
  archive: Archive,
  newest: NewBackup,
  rules: readonly RetentionRules[],
): Promise<void> {
  const state = await cluster.state()
  const { own, others } = await writtenBackups(state, archive, newest.volume, newest.of)
  const former = own.filter(one => one.volume !== newest.volume)
  await new FormerChains(cluster, archive).record(newest.of, former)
  if (!archive.bucket.locks) return
  const kept = keptBackups(own, rules)
  const needed = own.filter(one => kept.has(one) || isFrom(one, newest))
  await extendLocks(state, archive, [...needed, ...others.filter(one => one.isPinned)])
  const history = { names: [newest.volume], lineage: lineageOf(state, newest.of.id) }
  const inherited = await inheritedBackups(state, archive, history, own, rules)
  // The objects of another cluster must not fail the backup. The upkeep reports such a refusal.
  await extendLocks(state, archive, inherited).catch(refusalIn)
}

/**
 * Extends the locks of backups, which are in order, and of all that they build on. A refusal stops no
 * other. A backup that is reported as damaged and has lost an object is left out unless it is pinned, so
 * that the operator can delete it.
 */
export async function extendLocks(
  state: ClusterState,
  archive: Archive,
  backups: readonly Entry[],
): Promise<void> {
  if (mutant('LocksNotExtended')) return
  const present = backups.filter(one => !one.isVoid)
  const refusals: unknown[] = []
  for (const members of Map.groupBy(present, one => `${one.volume}/${one.chain}`).values()) {
    const isReported = damagedIn(state, archive.name).some(one => one.chain === members[0]!.chain)
    const lost = isReported ? await firstLoss(archive, members) : Infinity
    const end = members.findLast(one => one.sequence < lost || one.isPinned)
    if (end) await archive.extendLocks(end).catch(thrown => refusals.push(refusalIn(thrown)))
  }
  if (refusals.length > 0) throw refusals[0]
}

/**
 * Returns the first sequence in the chain of `members` that lacks an object, or Infinity. No other damage
 * counts: an intruder can feign that by adding objects, but cannot remove a locked one.
 */
async function firstLoss(archive: Archive, members: readonly Entry[]): Promise<number> {
  const end = members.findLast(isConfirmed)
  const chain = end && (await archive.chain(end).catch(thrown => refusalIn(thrown) && null))
  if (!chain) return Infinity
  const listed = await archive.manifests.names(manifestPrefix(end))
  const lost = chain.links.find(({ sequence, manifest, isSigned, gaps }) => {
    if (!manifest) return listed.every(one => one.sequence !== sequence)
    return manifest.parts && isSigned === end.isSigned && gaps.length > 0
  })
  return lost?.sequence ?? Infinity
}
