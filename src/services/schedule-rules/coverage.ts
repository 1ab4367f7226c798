// Determines how each volume is protected by schedules and mirrors, and whether that works, as a pure
// function of the cluster state. `shoal schedule status`, the health findings and the metrics share it.
import { formatDuration, formatInterval } from '../../common/duration.ts'
import {
  type BackupJobRecord,
  type ClusterState,
  type SnapshotRecord,
  snapshotsOf,
  type VolumeRecord,
} from '../../data/state.ts'
import { pendingConversionOf } from '../../state/documents/pending-conversions.ts'
import { hasMissedTwo, isMirrorLate, snapshotWith } from '../../state/sites.ts'
import { isOfOwnSchedule } from './own-schedules.ts'
import {
  type NamedSchedule,
  namedSchedules,
  obstacleOf,
  protectableVolumes,
  scheduleProgress,
  snapshotsBy,
  unitsOf,
} from './records.ts'

/** A scheduled snapshot that is still pending at this age waits for a head that cannot take it. */
const stalledMs = 60_000

/** The states of a protection, worst first. One that is `pending` has not had its first success. */
export const coverageStates = ['unprotected', 'failing', 'overdue', 'pending', 'ok'] as const

/** One of `coverageStates`. */
export type CoverageState = (typeof coverageStates)[number]

/** One schedule or mirror of a volume. */
export interface Protection {
  kind: 'snapshot' | 'backup' | 'mirror'
  /** The name of a named schedule, or else a description such as `every 1h`. */
  name: string
  state: CoverageState
  /** Explains `failing` and `overdue`, and a `pending` that has to wait. */
  why: string | null
  /** Whether the failure is that of a job, which has its own finding. */
  isJobFailure?: boolean
}

/** The protection of one volume. Times are in ms of cluster time. */
export interface Coverage {
  volume: VolumeRecord
  /** The worst state of its protections. */
  state: CoverageState
  protections: Protection[]
  /** When its newest snapshot was taken, and the snapshot of its newest complete backup. */
  snapshotMs: number | null
  backupMs: number | null
}

type Verdict = Pick<Protection, 'state' | 'why' | 'isJobFailure'>

/** Returns the coverage of every volume, except for those that a mirror or a restore is writing. */
export function coverageOf(state: ClusterState, nowMs: number): Coverage[] {
  const jobsOf = Map.groupBy(state.sites.backups, job => job.volume)
  const named = Map.groupBy(
    [...namedSchedules.all(state).values()].flatMap(one =>
      namedProtections(state, one, jobsOf, nowMs),
    ),
    one => one.volume,
  )
  const mirrors = mirrorProtections(state, nowMs)
  return protectableVolumes(state).map(volume => {
    const jobs = jobsOf.get(volume.id) ?? []
    const protections = [
      ...(named.get(volume) ?? []).map(one => one.protection),
      ...ownProtections(volume, jobs, nowMs),
      ...(mirrors.has(volume.id) ? [mirrors.get(volume.id)!] : []),
    ]
    const backupTimes = jobs.flatMap(job => backupTimeMs(volume, job) ?? [])
    return {
      volume,
      state: coverageStates.find(one => protections.some(p => p.state === one)) ?? 'unprotected',
      protections,
      snapshotMs: snapshotsOf(volume).at(-1)?.created_ms ?? null,
      backupMs: backupTimes.length > 0 ? Math.max(...backupTimes) : null,
    }
  })
}

/** Returns the time of the data in the newest complete backup of a job, or null before the first. */
export function backupTimeMs(
  volume: VolumeRecord,
  job: BackupJobRecord | undefined,
): number | null {
  if (!job?.base) return null
  return snapshotWith(volume, job.base.identity)?.created_ms ?? job.base.started_ms
}

function namedProtections(
  state: ClusterState,
  schedule: NamedSchedule,
  jobsOf: Map<number, BackupJobRecord[]>,
  nowMs: number,
): { volume: VolumeRecord; protection: Protection }[] {
  const { name, target, every_ms } = schedule
  const failures = scheduleProgress.get(state, name)?.failures ?? []
  const kind = target === null ? 'snapshot' : 'backup'
  const verdictOf = (volume: VolumeRecord) => {
    const own = snapshotsBy(schedule, volume)
    if (target === null) return stallOf(own, nowMs) ?? snapshotVerdict(own, every_ms, nowMs)
    const job = jobsOf.get(volume.id)?.find(one => one.target === target)
    return stallOf(own, nowMs) ?? backupVerdict(volume, job, every_ms, nowMs)
  }
  return unitsOf(state, schedule).flatMap(volumes => {
    const failure = failures.find(one => one.volume === (schedule.group ? null : volumes[0]!.id))
    const why = obstacleOf(state, schedule, volumes) ?? failure?.message
    const converting = volumes.find(one => one.conversion || pendingConversionOf(state, one))
    return volumes.map(volume => {
      const verdict: Verdict = why === undefined ? verdictOf(volume) : { state: 'failing', why }
      return { volume, protection: { kind, name, ...explainedBy(converting, verdict) } }
    })
  })
}

/** A named schedule makes no attempt during a change of policy or key, so no failure names that cause. */
function explainedBy(converting: VolumeRecord | undefined, verdict: Verdict): Verdict {
  if (!converting || (verdict.state !== 'pending' && verdict.state !== 'overdue')) return verdict
  return { ...verdict, why: `it waits while the policy or key of ${converting.name} changes` }
}

function ownProtections(
  volume: VolumeRecord,
  jobs: BackupJobRecord[],
  nowMs: number,
): Protection[] {
  const snapshots = volume.schedules.map(({ every_ms }): Protection => {
    const own = volume.tree.snapshots.filter(one => isOfOwnSchedule(one, every_ms))
    const verdict = stallOf(own, nowMs) ?? snapshotVerdict(own, every_ms, nowMs)
    return { kind: 'snapshot', name: `every ${formatInterval(every_ms)}`, ...verdict }
  })
  const backups = jobs.flatMap((job): Protection[] => {
    if (!job.schedule) return []
    const { every_ms } = job.schedule
    const name = `every ${formatInterval(every_ms)} to ${job.target}`
    return [{ kind: 'backup', name, ...backupVerdict(volume, job, every_ms, nowMs) }]
  })
  return [...snapshots, ...backups]
}

function mirrorProtections(state: ClusterState, nowMs: number): Map<number, Protection> {
  const all = state.sites.mirrors.flatMap(mirror => {
    const { name, status, settings } = mirror
    let verdict: Verdict = { state: mirror.state.base ? 'ok' : 'pending', why: null }
    if (status.error && !settings.is_paused)
      verdict = { state: 'failing', why: status.error.message, isJobFailure: true }
    else if (isMirrorLate(state, mirror, nowMs))
      verdict = { state: 'overdue', why: 'it has missed two intervals' }
    const protection: Protection = { kind: 'mirror', name: `mirror ${name}`, ...verdict }
    return mirror.volumes.map(id => [id, protection] as const)
  })
  return new Map(all)
}

function stallOf(own: readonly SnapshotRecord[], nowMs: number): Verdict | null {
  const last = own.at(-1)
  if (last?.state !== 'pending' || nowMs - last.created_ms < stalledMs) return null
  return { state: 'failing', why: 'the snapshot waits for a volume that cannot serve I/O' }
}

function snapshotVerdict(own: readonly SnapshotRecord[], everyMs: number, nowMs: number): Verdict {
  const lastMs = own.findLast(one => one.state === 'sealed')?.created_ms ?? null
  return verdictByAge('snapshot', lastMs, everyMs, nowMs)
}

function backupVerdict(
  volume: VolumeRecord,
  job: BackupJobRecord | undefined,
  everyMs: number,
  nowMs: number,
): Verdict {
  const error = job?.status.error
  if (error) return { state: 'failing', why: error.message, isJobFailure: true }
  return verdictByAge('backup', backupTimeMs(volume, job), everyMs, nowMs)
}

function verdictByAge(
  what: string,
  lastMs: number | null,
  everyMs: number,
  nowMs: number,
): Verdict {
  if (lastMs === null) return { state: 'pending', why: null }
  if (!hasMissedTwo(nowMs - lastMs, everyMs)) return { state: 'ok', why: null }
  return { state: 'overdue', why: `the newest ${what} is ${formatDuration(nowMs - lastMs)} old` }
}
