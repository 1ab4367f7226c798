// Renders the metrics of mirrors and backups. Each job's series come from the peer that runs it, or
// would, so that a scrape of all peers has each of them once.

import { type ClusterState, isActive } from '../../data/state.ts'
import { coverageOf, coverageStates } from '../../state/schedules/coverage.ts'
import { backupSchedulesIn } from '../../state/schedules/records.ts'
import {
  backupJobId,
  isBackupLate,
  isMirrorLate,
  isVerifyLate,
  mirrorJobId,
  mirrorLagMs,
  runnerOf,
  verifyJobId,
  verifyStatus,
  volumeById,
} from '../../state/sites.ts'

type Sample = [labels: string, value: number | boolean | null]

/**
 * Returns the Prometheus metrics about backups and mirrors, as the peer `self` reports them at the
 * cluster time `nowMs`.
 */
export function siteLines(state: ClusterState, self: number, nowMs: number): string[] {
  const mirrors = state.sites.mirrors.filter(one => runnerOf(state, mirrorJobId(one)) === self)
  const backups = state.sites.backups.filter(
    one => isActive(volumeById(state, one.volume)) && runnerOf(state, backupJobId(one)) === self,
  )
  const ofMirrors = (value: (one: (typeof mirrors)[number]) => Sample[1]) =>
    mirrors.map((one): Sample => [`mirror="${one.name}",role="${one.state.role}"`, value(one)])
  const ofBackups = (value: (one: (typeof backups)[number]) => Sample[1]) =>
    backups.map(
      (one): Sample => [
        `volume="${volumeById(state, one.volume).name}",target="${one.target}"`,
        value(one),
      ],
    )
  const schedulesOf = backupSchedulesIn(state)
  const seconds = (ms: number | null) => (ms === null ? null : ms / 1000)
  return [
    gauge(
      'shoal_mirror_lag_seconds',
      'Age of the newest recovery point that both sides have.',
      ofMirrors(one => seconds(mirrorLagMs(state, one, nowMs))),
    ),
    gauge(
      'shoal_mirror_late',
      'Whether the mirror has missed two intervals.',
      ofMirrors(one => isMirrorLate(state, one, nowMs)),
    ),
    gauge(
      'shoal_mirror_failing',
      'Whether its latest attempt has failed.',
      ofMirrors(one => one.status.error !== null && !one.settings.is_paused),
    ),
    gauge(
      'shoal_mirror_diverged',
      'Whether both sides are primaries.',
      ofMirrors(one => one.state.is_diverged),
    ),
    gauge(
      'shoal_backup_age_seconds',
      'Age of the newest complete backup.',
      ofBackups(one => seconds(one.base && nowMs - one.base.started_ms)),
    ),
    gauge(
      'shoal_backup_late',
      'Whether the schedule has missed two intervals.',
      ofBackups(one => isBackupLate(one, schedulesOf(one), nowMs)),
    ),
    gauge(
      'shoal_backup_failing',
      'Whether the latest attempt has failed.',
      ofBackups(one => one.status.error !== null),
    ),
    targetLines(state, self, nowMs),
  ].flat()
}

/**
 * Returns the Prometheus metrics that count the volumes in each state of protection. Only the
 * leader reports them.
 */
export function coverageLines(state: ClusterState, nowMs: number): string[] {
  if (!state.is_leader) return []
  const byState = Map.groupBy(coverageOf(state, nowMs), one => one.state)
  return gauge(
    'shoal_protection_volumes',
    'Volumes by the worst state of their schedules and mirrors.',
    coverageStates.map(one => [`state="${one}"`, byState.get(one)?.length ?? 0]),
  )
}

function targetLines(state: ClusterState, self: number, nowMs: number): string[] {
  const { targets, damaged, verifications } = state.sites
  const own = targets
    .map(one => one.name)
    .filter(name => runnerOf(state, verifyJobId(name)) === self)
  const jobs = verifications.filter(job => own.includes(job.target))
  const ofJobs = (value: (job: (typeof jobs)[number]) => Sample[1]) =>
    jobs.map((job): Sample => [`target="${job.target}"`, value(job)])
  return [
    gauge(
      'shoal_backups_damaged',
      'Backups in whose own objects damage has been found.',
      own.map(name => [`target="${name}"`, damaged.filter(one => one.target === name).length]),
    ),
    gauge(
      'shoal_backup_verify_age_seconds',
      'Time since the last complete verification of the target.',
      ofJobs(job => (job.finished_ms === null ? null : (nowMs - job.finished_ms) / 1000)),
    ),
    gauge(
      'shoal_backup_unverified',
      'Whether the verification is failing or overdue.',
      ofJobs(job => verifyStatus(state, job).error !== null || isVerifyLate(state, job, nowMs)),
    ),
  ].flat()
}

function gauge(name: string, help: string, samples: Sample[]): string[] {
  const lines = samples
    .filter(([, value]) => value !== null)
    .map(([labels, value]) => `${name}{${labels}} ${Number(value)}`)
  return lines.length > 0 ? [`# HELP ${name} ${help}`, `# TYPE ${name} gauge`, ...lines] : []
}
