// Decides which snapshots the schedules take and delete, as a pure function of the cluster state and
// the time. `ScheduleRunner` carries the plan out.

import { isDeepStrictEqual } from 'node:util'
import { nextPeriodMs, periodAt } from '../../../common/calendar.ts'
import { keptSnapshots } from '../../../common/retention.ts'
import { isMarkedIncomplete } from '../../../common/unfinished-imports.ts'
import { isOnlyOpened } from '../../../data/level.ts'
import type {
  BackupJobRecord,
  ClusterState,
  SnapshotRecord,
  VolumeRecord,
} from '../../../data/state.ts'
import { isActive } from '../../../data/state.ts'
import { backupJobs, queueOfJob, unfinishedSnapshots } from '../../../state/backup-queue.ts'
import { waitingVolumes } from '../../../state/documents/pending-conversions.ts'
import { precedesStep } from '../../../state/documents/time-steps.ts'
import { isTransferExport } from '../../../state/exports/transfer-exports.ts'
import { isLocked } from '../../../state/locks.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import { backupTimeMs } from '../../../state/schedules/coverage.ts'
import { snapshotTerms, type Term } from '../../../state/schedules/obligations.ts'
import {
  allSchedules,
  hasTaken,
  type NamedSchedule,
  obstacleOf,
  protectableVolumes,
  recordedName,
  scheduleKey,
  scheduleProgress,
  schedulesOf,
  selectedVolumes,
  snapshotsBy,
  unitsOf,
} from '../../../state/schedules/records.ts'
import { backupJobId } from '../../../state/sites.ts'
import { longestLockMs } from '../../cluster/projects/records.ts'
import { isBackupName } from '../backups/format/layout.ts'

/** One snapshot of each of `volumes`, taken at the same instant. */
export interface Capture {
  /** A key that identifies the schedule together with its volume or group. */
  key: string
  schedule: NamedSchedule
  volumes: VolumeRecord[]
  /**
   * The peer that must take the snapshots, because it has the file systems that are to be frozen.
   * If it is null, the leader takes them.
   */
  freezer: number | null
}

/** The snapshots that the schedules must take or delete now. */
export interface SchedulePlan {
  captures: Capture[]
  /** The snapshots to delete, as the IDs of a volume and its snapshot. Each list is one command. */
  deletions: [number, number][][]
  /** The next cluster time at which a period begins. */
  nextMs: number
}

/** Returns the work that is due at the cluster time `nowMs`. */
export function planSchedules(state: ClusterState, nowMs: number): SchedulePlan {
  const plan: SchedulePlan = { captures: [], deletions: [], nextMs: Infinity }
  const schedules = isOnlyOpened(state) ? [] : allSchedules(state)
  if (schedules.length === 0) return plan
  const jobs = new Map(backupJobs(state).map(job => [backupJobId(job), job]))
  const receiving = new Set(state.exports.filter(isTransferExport).map(one => one.volume))
  const waiting = new Set(waitingVolumes(state).map(one => one.id))
  const isBusy = ({ id, name, labels, conversion, tree }: VolumeRecord) =>
    receiving.has(id) ||
    isMarkedIncomplete({ name, labels }) ||
    waiting.has(id) ||
    conversion !== null ||
    tree.snapshots.at(-1)?.state === 'pending'
  const attached = new Set(
    state.readers.filter(one => one.attachments.length > 0).map(one => one.parent?.snapshot),
  )
  const mayDelete = (one: SnapshotRecord) => !isLocked(one, nowMs) && !attached.has(one.id)
  for (const schedule of schedules) {
    const { target, group } = schedule
    const jobOf = ({ id }: VolumeRecord) =>
      target === null ? undefined : jobs.get(backupJobId({ volume: id, target }))
    for (const volumes of unitsOf(state, schedule)) {
      const isDue = group
        ? isGroupDue(state, schedule, volumes, nowMs)
        : !isCurrent(
            state,
            schedule,
            lastCaptureMs(state, schedule, volumes[0]!, jobOf(volumes[0]!)),
            nowMs,
          )
      if (isDue && !volumes.some(isBusy) && obstacleOf(state, schedule, volumes) === null) {
        const key = `${scheduleKey(schedule)}/${group ? 'group' : volumes[0]!.id}`
        const freezer = schedule.freeze ? soleHolder(state, volumes) : null
        plan.captures.push({ key, schedule, volumes, freezer })
      }
      if (state.clock.suspended_ms !== null) continue
      const deletion = surplusOf(state, schedule, volumes, jobOf).flatMap((own, at) =>
        own.filter(mayDelete).map((one): [number, number] => [volumes[at]!.id, one.id]),
      )
      if (deletion.length > 0) plan.deletions.push(deletion)
    }
    plan.nextMs = Math.min(plan.nextMs, nextPeriodMs(schedule, nowMs))
  }
  return plan
}

/** Returns those snapshots of a planned deletion that are still surplus. It reads only their schedules. */
export function confirmDeletion(
  state: ClusterState,
  planned: [number, number][],
): [number, number][] {
  const first = volumeWithId(state, planned[0]![0])
  if (
    !first ||
    state.clock.suspended_ms !== null ||
    protectableVolumes(state, [first]).length === 0
  )
    return []
  const surplus = schedulesOf(state, first)
    .filter(schedule =>
      first.tree.snapshots.some(one => one.id === planned[0]![1] && hasTaken(schedule, one)),
    )
    .flatMap(schedule => {
      const jobs = schedule.target === null ? [] : backupJobs(state)
      const jobOf = ({ id }: VolumeRecord) =>
        jobs.find(job => job.volume === id && job.target === schedule.target)
      const volumes = schedule.group ? selectedVolumes(state, schedule) : [first]
      return surplusOf(state, schedule, volumes, jobOf).flat()
    })
  return planned.filter(([, id]) => surplus.some(one => one.id === id))
}

/** Returns whether the schedule of a capture is unchanged, and still selects its volumes. */
export function isStillWanted(state: ClusterState, { schedule, volumes }: Capture): boolean {
  return volumes.every(({ id }) => {
    const volume = volumeWithId(state, id)
    return (
      volume &&
      isActive(volume) &&
      schedulesOf(state, volume).some(one => isDeepStrictEqual(one, schedule))
    )
  })
}

/** Returns the snapshots that a schedule no longer needs, for each of the volumes of one capture. */
function surplusOf(
  state: ClusterState,
  schedule: NamedSchedule,
  volumes: readonly VolumeRecord[],
  jobOf: (volume: VolumeRecord) => BackupJobRecord | undefined,
): SnapshotRecord[][] {
  return schedule.target === null
    ? surplusSnapshots(schedule, volumes, owedBy(state, schedule, volumes))
    : supersededSnapshots(state, schedule, volumes.map(jobOf))
}

/** Returns for how many ms the snapshots of a capture are locked, or null. */
export function lockOf(
  state: ClusterState,
  { schedule, volumes }: Pick<Capture, 'schedule' | 'volumes'>,
): number | null {
  const locksMs = [schedule, ...owedBy(state, schedule, volumes)].map(one => one.lock_ms ?? 0)
  const wantedMs = Math.max(...locksMs)
  // A limit that was lowered later shortens the locks, but must not stop the schedule.
  return (wantedMs && Math.min(wantedMs, longestLockMs(state, volumes))) || null
}

/** Returns the distinct terms that a schedule of snapshots has given these volumes. */
function owedBy(
  state: ClusterState,
  schedule: NamedSchedule,
  volumes: readonly VolumeRecord[],
): Term[] {
  if (schedule.target !== null) return []
  const giver = { schedule: recordedName(schedule), every_ms: schedule.every_ms }
  const all = snapshotTerms(state, giver, volumes)
  return [...new Map(all.map(one => [JSON.stringify(one), one])).values()]
}

/**
 * Returns whether `timeMs` lies in the schedule's current period. Only that period counts, so an
 * outage causes no burst of snapshots. A time in the future is taken to be wrong.
 */
function isCurrent(
  state: ClusterState,
  schedule: NamedSchedule,
  timeMs: number,
  nowMs: number,
): boolean {
  if (timeMs === -Infinity || timeMs > nowMs || precedesStep(state, timeMs)) return false
  return periodAt(schedule, timeMs) >= periodAt(schedule, nowMs)
}

/**
 * Returns whether a group schedule must take its snapshots now. A volume that joins a group is
 * captured at once, and so are the others with it.
 */
function isGroupDue(
  state: ClusterState,
  schedule: NamedSchedule,
  volumes: readonly VolumeRecord[],
  nowMs: number,
): boolean {
  const last = scheduleProgress.get(state, schedule.name)?.group
  if (!last || !isCurrent(state, schedule, last.taken_ms, nowMs)) return true
  return volumes.some(one => !last.volumes.includes(one.id))
}

/**
 * Returns when a schedule has last captured a volume. Any backup to the schedule's target counts,
 * because it replaces the schedule's own snapshot.
 */
function lastCaptureMs(
  state: ClusterState,
  schedule: NamedSchedule,
  volume: VolumeRecord,
  job: BackupJobRecord | undefined,
): number {
  const candidates =
    schedule.target === null
      ? plainSnapshotsBy(schedule, volume)
      : unfinishedSnapshots(state, { volume: volume.id, target: schedule.target })
  const own = candidates.findLast(one => one.expires_ms === null && hasTaken(schedule, one))
  const times = [own?.created_ms, backupTimeMs(volume, job), job?.current?.started_ms]
  return Math.max(...times.map(ms => ms ?? -Infinity))
}

/** Returns the snapshots of a schedule, except those of its backups from a time when it had a target. */
function plainSnapshotsBy(schedule: NamedSchedule, volume: VolumeRecord): SnapshotRecord[] {
  return snapshotsBy(schedule, volume).filter(one => !isBackupName(one.name))
}

/** Returns the running peer that has all devices and exports of the volumes, if there is one. */
function soleHolder(state: ClusterState, volumes: readonly VolumeRecord[]): number | null {
  const [first, ...others] = volumes.flatMap(one => one.attachments)
  if (!first || others.some(one => one.peer !== first.peer)) return null
  return state.peers.some(peer => peer.id === first.peer && peer.state !== 'down')
    ? first.peer
    : null
}

/**
 * Returns the snapshots of each volume that neither the schedule nor the terms `owed` keep. A group is kept
 * or deleted as a whole, and periods without a snapshot do not count.
 */
export function surplusSnapshots(
  schedule: NamedSchedule,
  volumes: readonly VolumeRecord[],
  owed: readonly Term[] = [],
): SnapshotRecord[][] {
  const own = volumes.map(volume =>
    plainSnapshotsBy(schedule, volume).filter(one => one.state === 'sealed'),
  )
  const all = own.flat().sort((one, other) => one.id - other.id)
  const kept = [schedule, ...owed].flatMap(retention => keptSnapshots(all, retention))
  // The newest always stays, also if the first tier has a longer period than the interval.
  const keptGroups = new Set([...kept, ...all.slice(-1)].map(one => one.group))
  return own.map(snapshots => snapshots.slice(0, -1).filter(one => !keptGroups.has(one.group)))
}

/**
 * Returns the queued snapshots that each job skips. While a job is slow or failing, only the newest snapshot
 * of the schedule keeps waiting for it. No member of a group skips an instant that is next for any member,
 * so the group of the slowest member's instant always becomes whole (docs/internals/backups.md).
 */
function supersededSnapshots(
  state: ClusterState,
  schedule: NamedSchedule,
  jobs: readonly (BackupJobRecord | undefined)[],
): SnapshotRecord[][] {
  const isOwn = (one: SnapshotRecord) => one.state === 'sealed' && hasTaken(schedule, one)
  const members = schedule.group ? jobs : []
  const nextInstants = new Set(
    members.map(job => job && unfinishedSnapshots(state, job).find(isOwn)?.group),
  )
  return jobs.map(job => {
    const waiting = (job ? queueOfJob(state, job) : []).filter(one => !one.member.phase)
    const queued = waiting.map(one => one.snapshot!).filter(isOwn)
    return queued.slice(0, -1).filter(one => !nextInstants.has(one.group))
  })
}
