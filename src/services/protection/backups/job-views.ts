// Presents the jobs of backups, restores and verifications, as pure functions of the cluster state.

import { nextPeriodMs } from '../../../common/calendar.ts'
import { defaultKeepMin } from '../../../common/retention.ts'
import { isOnlyOpened } from '../../../data/level.ts'
import type {
  BackupJobRecord,
  BackupSchedule,
  ClusterState,
  InPlaceRestore,
  RestoreJobRecord,
  VerifyJobRecord,
  VerifySchedule,
} from '../../../data/state.ts'
import { peerName } from '../../../data/state.ts'
import { backupJobs, hasWork, idleJob } from '../../../state/backup-queue.ts'
import { defaultVerifications } from '../../../state/documents/backup-records.ts'
import { fillOf } from '../../../state/fills.ts'
import { allSchedules, backupSchedulesIn } from '../../../state/schedules/records.ts'
import { shortBackupSchedule } from '../../../state/schedules/short-forms.ts'
import {
  backupJobId,
  hasUnacceptedGaps,
  reservedVolumes,
  verifyDueMs,
  verifyJobId,
  verifyStatus,
  volumeById,
} from '../../../state/sites.ts'
import { isWaiting, type Placement, peerOf } from '../../tasks/queues.ts'
import { type JobView, jobView } from '../mirrors/mirror-view.ts'
import { fullName } from './format/layout.ts'
import { lengthOf, type Range } from './format/ranges.ts'
import type { RetentionRules } from './history/retention.ts'
import { keepsVolumes, taskOfRestore } from './restoring/restore-task.ts'
import { restorePlacement } from './restoring/restorer.ts'
import { isSuspended, placementOf } from './writing/backup-writer.ts'

/** What a schedule keeps. By default it has no tiers, and keeps `defaultKeepMin` backups at any age. */
export interface Retention {
  every_ms: number
  keep_ms: number
  tiers?: { period_ms: number; count: number }[]
  keep_min?: number
}

/** A schedule to set. */
export interface NewSchedule extends Retention {
  /**
   * The age at which a new chain starts. By default, it is the longest time of the retention, but
   * at most a year.
   */
  full_every_ms: number | null
  limit: number | null
}

/** A schedule, with its defaults filled in. */
export type ScheduleView = Required<NewSchedule> & {
  full_every_ms: number
  keep: Required<Retention>['tiers']
}

/** The backups of one volume to one target. */
export interface BackupJobView extends JobView {
  volume: string
  target: string
  state: 'idle' | 'waiting' | 'running' | 'failed' | 'suspended'
  schedule: ScheduleView | null
  /** The named schedules that select the job's volume. */
  named_schedules: string[]
  last: { snapshot: string; started_at: string } | null
  next_at: string | null
}

/** Where a restore writes. */
export interface RestoreDestination {
  volume: string
  into: 'new_volume' | 'rollback' | 'snapshot'
  /**
   * The snapshot that the restore leaves, as `VOLUME@NAME`. It holds the backup or, after a
   * rollback, the volume's earlier content.
   */
  snapshot: string | null
}

/** A restore. One that is `incomplete` has ended, and has skipped the `missing` ranges. */
export interface RestoreView extends JobView, RestoreDestination {
  backup: string
  state: 'waiting' | 'running' | 'on_demand' | 'failed' | 'incomplete'
  missing: { offset: number; length: number }[]
  /** For a volume that serves clients meanwhile: the bytes of it that still depend on the backup. */
  unrestored?: number
  /** For such a volume: whether it has had clients, so that a cancellation does not undo the restore. */
  has_clients?: boolean
  /** In the reply to its start: what the operator should know about the choice of the backup. */
  warning?: string
  /** The ID of its task. */
  task?: string
}

/** The periodic verification of a target. */
export interface VerifyJobView extends JobView, VerifySchedule {
  target: string
  /** Whether it has come with its target, and the operator has not changed it. */
  is_default: boolean
  state: 'idle' | 'running' | 'failed'
  finished_at: string | null
  next_at: string | null
}

/** Returns where a restore writes. */
export function destinationOf(
  volume: string,
  inPlace: InPlaceRestore | null | undefined,
): RestoreDestination {
  if (!inPlace) return { volume, into: 'new_volume', snapshot: null }
  const { saved, result } = inPlace
  return {
    volume,
    into: result ? 'snapshot' : 'rollback',
    snapshot: `${volume}@${(result ?? saved).name}`,
  }
}

function scheduleView({ tiers, keep_min, ...rest }: BackupSchedule): ScheduleView {
  const longer = (tiers ?? []).map(([period_ms, count]) => ({ period_ms, count }))
  return {
    ...rest,
    keep: [{ period_ms: rest.every_ms, count: Math.ceil(rest.keep_ms / rest.every_ms) }, ...longer],
    tiers: longer,
    keep_min: keep_min ?? defaultKeepMin,
  }
}

function rangeView([offset, length]: Range) {
  return { offset, length }
}

/** Returns all jobs, including those whose own schedule has not taken a snapshot yet. */
export function listedJobs(state: ClusterState): BackupJobRecord[] {
  const jobs = new Map(backupJobs(state).map(job => [backupJobId(job), job]))
  for (const { owner, target } of allSchedules(state)) {
    if (owner === undefined || target === null) continue
    const job = idleJob(owner, target)
    if (!jobs.has(backupJobId(job))) jobs.set(backupJobId(job), job)
  }
  return [...jobs.values()]
}

/** Presents backup jobs at the cluster time `nowMs`. */
export function backupJobViews(
  state: ClusterState,
  jobs: BackupJobRecord[],
  nowMs: number,
): BackupJobView[] {
  const reserved = reservedVolumes(state)
  const schedulesOf = backupSchedulesIn(state)
  return jobs.map(job => {
    const { target, base, status } = job
    const schedules = schedulesOf(job)
    const own = shortBackupSchedule(state, job) ?? job.schedule
    const isBusy = hasWork(state, job)
    const nextMs = Math.min(...schedules.map(one => nextPeriodMs(one, nowMs)))
    const placement = placementOf(job, schedules)
    const hasRunner = isBusy || schedules.length > 0
    return {
      volume: volumeById(state, job.volume).name,
      target,
      state: isSuspended(state, job, reserved) ? 'suspended' : activityOf(state, job, placement),
      schedule: own && scheduleView(own),
      named_schedules: schedules.filter(one => one.owner === undefined).map(one => one.name),
      last: base && { snapshot: base.name, started_at: new Date(base.started_ms).toISOString() },
      next_at: !isBusy && nextMs < Infinity && !isOnlyOpened(state) ? isoTime(nextMs) : null,
      ...jobView(state, hasRunner ? (placement.runnerKey ?? placement.id) : null, status),
    }
  })
}

function activityOf(
  state: ClusterState,
  job: BackupJobRecord,
  placement: Placement,
): BackupJobView['state'] {
  if (job.status.error) return 'failed'
  if (hasWork(state, job)) return isWaiting(state, placement) ? 'waiting' : 'running'
  return hasUnacceptedGaps(state, job.volume) ? 'suspended' : 'idle'
}

/** Presents a restore. */
export function restoreView(state: ClusterState, job: RestoreJobRecord): RestoreView {
  const task = taskOfRestore(state, job)?.id
  const fill = fillOf(state, job)
  const runner = job.is_done ? null : peerOf(state, restorePlacement(state, job))
  return {
    ...(task && { task }),
    ...destinationOf(volumeById(state, job.volume).name, job.in_place),
    backup: fullName(job.source.target, job.source),
    state: restoreStateOf(state, job),
    missing: job.missing.map(rangeView),
    ...(fill && { unrestored: lengthOf(fill.missing), has_clients: keepsVolumes(state, job) }),
    ...jobView(state, null, job.status),
    peer: runner === null ? null : peerName(state, runner),
  }
}

function restoreStateOf(state: ClusterState, job: RestoreJobRecord): RestoreView['state'] {
  if (job.is_done) return 'incomplete'
  if (job.status.error) return 'failed'
  if (fillOf(state, job)?.is_on_demand) return 'on_demand'
  return isWaiting(state, restorePlacement(state, job)) ? 'waiting' : 'running'
}

/** Presents the verification of a target at the cluster time `nowMs`. */
export function verifyJobView(
  state: ClusterState,
  job: VerifyJobRecord,
  nowMs: number,
): VerifyJobView {
  const dueMs = verifyDueMs(state, job)
  const isDue = dueMs <= nowMs
  const status = verifyStatus(state, job)
  return {
    target: job.target,
    ...job.schedule,
    is_default: defaultVerifications.get(state, job.target) === true,
    state: status.error ? 'failed' : isDue ? 'running' : 'idle',
    finished_at: isoTime(job.finished_ms),
    next_at: isDue || dueMs === Infinity ? null : isoTime(dueMs),
    ...jobView(state, verifyJobId(job.target), status),
  }
}

/** Returns a time in RFC 3339 format. */
export function isoTime(ms: number | null): string | null {
  return ms === null ? null : new Date(ms).toISOString()
}

/** Returns a retention in the form that a schedule stores. */
export function rulesOf({ every_ms, keep_ms, tiers = [], keep_min }: Retention): RetentionRules {
  return {
    every_ms,
    keep_ms,
    tiers: tiers.length > 0 ? tiers.map(one => [one.period_ms, one.count]) : null,
    keep_min: keep_min ?? null,
  }
}
