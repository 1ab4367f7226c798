// Health findings about mirrors, backups and restores. `clusterStatus` collects them.

import { formatDuration } from '../../../common/duration.ts'
import { mutant } from '../../../common/mutants.ts'
import type {
  BackupJobRecord,
  BackupTargetRecord,
  ClusterState,
  MirrorRecord,
  RestoreJobRecord,
  VerifyJobRecord,
} from '../../../data/state.ts'
import { reusedNames, targetFindings, upkeeps } from '../../../state/documents/backup-records.ts'
import {
  isBackupLate,
  isMirrorLate,
  isVerifyLate,
  mirrorLagMs,
  volumeById,
} from '../../../state/sites.ts'
import { lockInForceMs } from '../../schedule-rules/obligations.ts'
import { backupSchedulesIn, type NamedSchedule } from '../../schedule-rules/records.ts'
import type { Finding } from './status.ts'

/** One outage of a site affects all of its jobs, which must not crowd out the other findings. */
const findingsPerCodeMax = 3
/** The runner of the jobs looks for due ones at least this often. */
const upkeepGraceMs = 60_000

/** Returns the findings at the cluster time `nowMs`. Locks end by the wall clocks, which are `offsetMs` ahead. */
export function siteFindings(state: ClusterState, nowMs: number, offsetMs = 0): Finding[] {
  const { mirrors, backups, restores } = state.sites
  const namedOf = backupSchedulesIn(state)
  const all = [
    ...mirrors.flatMap(mirror => mirrorFinding(state, mirror, nowMs) ?? []),
    ...backups.flatMap(job => backupFinding(state, job, namedOf(job), nowMs) ?? []),
    ...damageFindings(state),
    ...[...reusedNames.all(state).keys()].map(reuseNotice),
    ...state.sites.targets.flatMap(({ name }) => readerFindings(state, name)),
    ...state.sites.targets.flatMap(target => upkeepFinding(state, target, nowMs + offsetMs) ?? []),
    ...state.sites.verifications.flatMap(job => verifyFinding(job, nowMs) ?? []),
    ...restores.flatMap(job => restoreFinding(state, job) ?? []),
  ]
  return [...Map.groupBy(all, one => one.code).values()].flatMap(same => {
    const shown = same.slice(0, findingsPerCodeMax)
    if (same.length > shown.length)
      shown.at(-1)!.message += `; and ${same.length - shown.length} more`
    return shown
  })
}

function mirrorFinding(
  cluster: ClusterState,
  mirror: MirrorRecord,
  nowMs: number,
): Finding | undefined {
  const { name, state, status, settings } = mirror
  if (state.is_diverged) return divergedFinding(mirror)
  const show = `shoal mirror list ${name}`
  if (isMirrorLate(cluster, mirror, nowMs)) {
    const why = settings.is_paused ? 'it is paused' : status.error?.message
    const message = `mirror ${name} is ${formatDuration(mirrorLagMs(cluster, mirror, nowMs)!)} behind${why ? `: ${why}` : ''}`
    const atSender = `at cluster ${mirror.partner_name}: ${show}, and resume it if it is paused; if that is a secondary too, on one side: shoal mirror promote ${name} --force`
    const advice = state.role === 'secondary' ? atSender : status.error?.next
    const next = settings.is_paused ? `shoal mirror set ${name} --no-pause` : (advice ?? show)
    return { health: 'warn', code: 'mirror_late', message, next }
  }
  if (!status.error || settings.is_paused) return undefined
  const message = `mirror ${name} is retrying: ${status.error.message}`
  return { health: 'warn', code: 'mirror_failed', message, next: status.error.next ?? show }
}

/** Only a meeting shows a side that the other one has yielded, so whatever prevents that comes first. */
function divergedFinding({ name, status, settings }: MirrorRecord): Finding {
  const common = { health: 'error', code: 'mirror_diverged' } as const
  const resync = `on the side whose changes are to be set aside: shoal mirror demote ${name} --force`
  const paused = { message: 'it is paused', next: `shoal mirror set ${name} --no-pause` }
  const failure = status.error?.code === 'conflict' ? null : status.error
  const obstacle = settings.is_paused ? paused : failure
  if (!obstacle) {
    const message = `both sides of mirror ${name} are primaries, and nothing is copied`
    return { ...common, message, next: resync }
  }
  return {
    ...common,
    message: `both sides of mirror ${name} were primaries when they last met, and nothing is copied: ${obstacle.message}`,
    next: `${obstacle.next ?? `shoal mirror list ${name}`}; then, unless one side has yielded, ${resync}`,
  }
}

function backupFinding(
  state: ClusterState,
  job: BackupJobRecord,
  named: NamedSchedule[],
  nowMs: number,
): Finding | undefined {
  const { name, recycled } = volumeById(state, job.volume)
  const { error } = job.status
  if (mutant('BackupFailureUnreported')) return undefined
  if (recycled) return undefined
  if (error) {
    const message = `the backup of ${name} to ${job.target} is retrying: ${error.message}`
    return {
      health: 'warn',
      code: 'backup_failed',
      message,
      next: error.next ?? 'shoal backup status',
    }
  }
  if (!isBackupLate(job, named, nowMs)) return undefined
  const message = `the newest backup of ${name} in ${job.target} is ${formatDuration(nowMs - job.base!.started_ms)} old`
  return {
    health: 'warn',
    code: 'backup_late',
    message,
    next: 'check its progress and its limit: shoal backup status',
  }
}

function damageFindings({ sites }: ClusterState): Finding[] {
  const names = new Set(sites.damaged.map(one => `${one.target}/${one.volume}`))
  return [...names].map(name => ({
    health: 'warn',
    code: 'backup_damaged',
    message: `some backups of ${name} are damaged, and cannot be restored completely`,
    next: `take a new backup; then delete those that "shoal backup list ${name}" shows as damaged, or repair them and run: shoal backup verify ${name}`,
  }))
}

/** This is no warning, because the earlier backups may be kept on purpose. */
function reuseNotice(name: string): Finding {
  return {
    health: 'ok',
    code: 'backup_name_reused',
    message: `${name} has backups of an earlier volume, so a restore needs @SNAPSHOT and --all skips it`,
    next:
      `compare the lineages in "shoal backup list ${name} -o wide"; if the new volume is a mistake, roll it back; ` +
      `otherwise delete the earlier backups when they are no longer needed: shoal backup delete ${name}@SNAPSHOT`,
  }
}

function stepAfterLoss(state: ClusterState, target: string, volume: string, snapshot: string) {
  const verify = `shoal backup verify ${target}/${volume}`
  if (state.volumes.some(one => one.name === volume))
    return `put them back or take a new backup, and run: ${verify}`
  return `put them back and run "${verify}", or accept the loss: shoal backup delete ${target}/${volume}@${snapshot}`
}

function readerFindings(state: ClusterState, target: string): Finding[] {
  const { rejected = [], missing = [], withheld = [] } = targetFindings.get(state, target) ?? {}
  const lost = new Map(missing.map(one => [one.volume, one.snapshot]))
  const findings = [...lost].map(
    ([volume, snapshot]): Finding => ({
      health: 'warn',
      code: 'backup_missing',
      message: `backups of ${volume} have disappeared from ${target}, such as ${snapshot}`,
      next: `check who can delete objects there, and the expiry rules; then ${stepAfterLoss(state, target, volume, snapshot)}`,
    }),
  )
  for (const { key, message, next } of withheld.slice(0, 1)) {
    findings.push({
      health: 'warn',
      code: 'backup_unverified',
      message: `backup target ${target} does not deliver ${key.slice(0, 250)}: ${message}`,
      next: `${next ? `${next}; then: ` : ''}shoal backup verify ${target}`,
    })
  }
  const first = rejected.find(one => !one.refused) ?? rejected[0]
  if (!first) return findings
  const example = `${first.key.slice(0, 250)}${first.version ? ` (version ${first.version})` : ''}`
  const retry = `the server has refused to deliver it; if this remains after "shoal backup verify ${target}", `
  return findings.concat({
    health: 'warn',
    code: 'backup_tampered',
    message: `backup target ${target} has objects that Shoal has not written, such as ${example}`,
    next: `${first.refused ? retry : ''}replace its credentials; then continue in a new target, or delete those objects and run: shoal backup verify ${target}`,
  })
}

/** The job extends the locks after a quarter of their length, and is late after half of it. */
function upkeepFinding(
  state: ClusterState,
  target: BackupTargetRecord,
  wallMs: number,
): Finding | undefined {
  const { locks, error } = upkeeps.get(state, target.name) ?? {}
  const isLate = locks && locks.until_ms - wallMs + upkeepGraceMs < locks.lock_ms / 2
  const isLocked = (error || isLate) && locks && lockInForceMs(state, target) !== null
  const end = isLocked && `its locks end at ${new Date(locks.until_ms).toISOString()}`
  if (!error && !end) return undefined
  const what = error ? `is retrying: ${error.message}` : 'is late'
  return {
    health: 'warn',
    code: error ? 'backup_failed' : 'backup_late',
    message: [`the upkeep of backup target ${target.name} ${what}`, end || []].flat().join('; '),
    next: error?.next ?? 'check that the voters can reach it: shoal backup status',
  }
}

function verifyFinding(job: VerifyJobRecord, nowMs: number): Finding | undefined {
  const { target, status } = job
  if (status.error) {
    const message = `the verification of ${target} is retrying: ${status.error.message}`
    const next = status.error.next ?? 'shoal backup status'
    return { health: 'warn', code: 'backup_unverified', message, next }
  }
  if (!isVerifyLate(job, nowMs)) return undefined
  const age = formatDuration(nowMs - (job.finished_ms ?? job.created_ms))
  return {
    health: 'warn',
    code: 'backup_unverified',
    message: `no verification of the backups in ${target} has been completed for ${age}`,
    next: 'check its progress and its limit: shoal backup status',
  }
}

function restoreFinding(state: ClusterState, job: RestoreJobRecord): Finding | undefined {
  const { name, recycled } = volumeById(state, job.volume)
  if (job.is_done && !recycled) {
    const message = `${name} was restored without ${job.missing.length} damaged ranges`
    const next = `shoal backup status lists them; to dismiss this: shoal backup cancel ${name}`
    return { health: 'warn', code: 'restore_incomplete', message, next }
  }
  if (!job.status.error) return undefined
  const message = `the restore of ${name} is retrying: ${job.status.error.message}`
  return {
    health: 'warn',
    code: 'restore_failed',
    message,
    next: job.status.error.next ?? 'shoal backup status',
  }
}
