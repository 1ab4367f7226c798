// Health findings about backups, their targets and restores.

import { formatDuration } from '../../../common/duration.ts'
import { type Finding, firstOfEachCode } from '../../../common/finding.ts'
import { mutant } from '../../../common/mutants.ts'
import { formatSize } from '../../../common/units.ts'
import { isOnlyOpened, levelAdvice } from '../../../data/level.ts'
import type {
  BackupJobRecord,
  BackupTargetRecord,
  ClusterState,
  RestoreJobRecord,
  VerifyJobRecord,
} from '../../../data/state.ts'
import { peerName } from '../../../data/state.ts'
import { type BackupExport, backupExports } from '../../../state/documents/backup-exports.ts'
import {
  keptVersions,
  reusedNames,
  targetFindings,
  upkeeps,
} from '../../../state/documents/backup-records.ts'
import {
  type ClusterRestoreRequest,
  clusterRestoreId,
  unfinishedRestore,
} from '../../../state/documents/cluster-restore.ts'
import { fillOf, isInDoubt } from '../../../state/fills.ts'
import { parentOf } from '../../../state/lookups.ts'
import { lockInForceMs } from '../../../state/schedules/obligations.ts'
import {
  backupSchedulesIn,
  type NamedSchedule,
  schedulesOf,
} from '../../../state/schedules/records.ts'
import { isBackupLate, isVerifyLate, verifyStatus, volumeById } from '../../../state/sites.ts'
import type { HealthSource } from '../../cluster/health-source.ts'
import { fullName } from './format/layout.ts'
import { lengthOf } from './format/ranges.ts'
import { unencryptedNotices } from './targets/unencrypted-targets.ts'

/** The findings about backups. */
export const backupHealth: HealthSource = ({ state, nowMs, time }) => [
  ...backupFindings(state, nowMs, time?.offset_ms ?? 0),
  ...unencryptedNotices(state),
]

/** One outage of a target affects all of its jobs, which must not crowd out the other findings. */
const findingsPerCodeMax = 3
/** The runner of the jobs looks for due ones at least this often. */
const upkeepGraceMs = 60_000

/**
 * Returns the findings at the cluster time `nowMs`. Locks end by the wall clocks, which are
 * `offsetMs` ahead.
 */
export function backupFindings(state: ClusterState, nowMs: number, offsetMs = 0): Finding[] {
  const { backups, restores } = state.sites
  const schedulesOf = backupSchedulesIn(state)
  const all = [
    ...backups.flatMap(job => backupFinding(state, job, schedulesOf(job), nowMs) ?? []),
    ...clusterRestoreFindings(state),
    ...damageFindings(state),
    ...[...reusedNames.all(state).keys()].map(reuseNotice),
    ...[...backupExports.all(state).values()].map(one => exportNotice(state, one)),
    ...[...keptVersions.all(state)].map(keptVersionsNotice),
    ...state.sites.targets.flatMap(({ name }) => readerFindings(state, name)),
    ...state.sites.targets.flatMap(target => upkeepFinding(state, target, nowMs + offsetMs) ?? []),
    ...state.sites.verifications.flatMap(job => verifyFinding(state, job, nowMs) ?? []),
    ...restores.flatMap(job => restoreFinding(state, job) ?? []),
    ...restores.flatMap(job => fillFinding(state, job) ?? []),
  ]
  return firstOfEachCode(all, findingsPerCodeMax)
}

function backupFinding(
  state: ClusterState,
  job: BackupJobRecord,
  schedules: NamedSchedule[],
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
  if (!isBackupLate(job, schedules, nowMs)) return undefined
  const message = `the newest backup of ${name} in ${job.target} is ${formatDuration(nowMs - job.base!.started_ms)} old`
  return {
    health: 'warn',
    code: 'backup_late',
    message,
    next: isOnlyOpened(state)
      ? levelAdvice
      : 'check its progress and its limit: shoal backup status',
  }
}

/**
 * Returns a warning while the rebuild of a lost cluster is incomplete. Volumes may then lack their
 * schedules and exports, which nothing else would report.
 */
function clusterRestoreFindings(state: ClusterState): Finding[] {
  const record = unfinishedRestore(state)
  if (mutant('RebuildUnreported')) return []
  if (!record) return []
  const { request, done, total, problems, error } = record
  const [problem] = problems.map(({ kind, name, why }) => `${kind} ${name}: ${why}`)
  const more = problems.length > 1 ? '; and more' : ''
  const detail =
    error?.message ?? (problem ? problem + more : `${done} of ${total} volumes are back`)
  const message = `the rebuild from ${request.target} is not complete: ${detail}`
  const next =
    error || problem
      ? `correct that, and repeat: ${rebuildCommand(request)}; or, to accept it: shoal task cancel ${clusterRestoreId}`
      : `wait for it: shoal task show ${clusterRestoreId}`
  return [{ health: 'warn', code: 'cluster_restore_incomplete', message, next }]
}

/** Returns the command that repeats a rebuild with the options that the operator has chosen. */
function rebuildCommand(request: ClusterRestoreRequest): string {
  const { target, cluster, first, policy, encrypt, skip_damaged, take_over } = request
  const words = [`shoal backup restore ${target} --cluster --from-cluster ${cluster}`]
  if (first.length > 0) words.push(`--first ${first.join(',')}`)
  if (policy !== null) words.push(`--policy ${policy}`)
  if (encrypt !== undefined) words.push(encrypt ? '--encrypt' : '--decrypt')
  if (skip_damaged) words.push('--skip-damaged')
  if (take_over) words.push('--take-over')
  return words.join(' ')
}

function damageFindings(state: ClusterState): Finding[] {
  const { sites } = state
  const names = new Set(sites.damaged.map(one => `${one.target}/${one.volume}`))
  if (names.size === 0) return []
  const images = new Set(
    sites.backups.map(
      job => `${job.target}/${parentOf(state, volumeById(state, job.volume))?.volume.name}`,
    ),
  )
  return [...names].map(name => ({
    health: 'warn',
    code: 'backup_damaged',
    message: `some backups of ${name} are damaged, and cannot be restored completely${images.has(name) ? ', like those of its clones that build on them' : ''}`,
    next: `take a new backup; then delete those that "shoal backup list ${name}" shows as damaged, or repair them and run: shoal backup verify ${name}`,
  }))
}

/**
 * Returns the notice that a target has backups of an earlier volume of this name. It is no warning,
 * because those may be kept on purpose.
 */
function reuseNotice(name: string): Finding {
  return {
    health: 'ok',
    code: 'backup_name_reused',
    message: `${name} has backups of an earlier volume, so a restore needs @SNAPSHOT and --all skips it`,
    next:
      `compare the lineages in "shoal backup list ${name} -o wide"; ` +
      `delete the earlier backups when they are no longer needed: shoal backup delete ${name}@SNAPSHOT`,
  }
}

/**
 * Returns the notice that a backup is exported or mounted. An export that has been forgotten would
 * keep its chain in the target permanently.
 */
function exportNotice(state: ClusterState, { source, peer, mount, error }: BackupExport): Finding {
  const name = fullName(source.target, source)
  const where = `${mount ? `mounted at ${mount.dir}` : 'exported'} on ${peerName(state, peer)}`
  const end = mount ? `shoal umount ${mount.dir}` : `shoal export delete ${name}`
  return {
    health: 'ok',
    code: 'backup_exported',
    message: `${name} is ${where}, so retention keeps it${error ? `; a read has failed: ${error}` : ''}`,
    next: `when you no longer need it: ${end}`,
  }
}

/**
 * Returns the notice that a bucket keeps the versions of deleted backups. It is no warning, because
 * a lifecycle rule may remove them, which Shoal may not be allowed to look up.
 */
function keptVersionsNotice([target, reason]: [string, string]): Finding {
  return {
    health: 'ok',
    code: 'backup_versions_kept',
    message: `deleting backups frees no space in ${target}, because its bucket keeps their versions: ${reason}`,
    next: 'give the bucket a lifecycle rule that expires noncurrent versions; or grant s3:ListBucketVersions and s3:DeleteObjectVersion to its credentials, which frees only what is deleted from then on',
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

/**
 * Returns a warning if the job that maintains a target has failed or is late. The job extends the
 * locks after a quarter of their length, and is late after half of it.
 */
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

function verifyFinding(
  state: ClusterState,
  job: VerifyJobRecord,
  nowMs: number,
): Finding | undefined {
  const { target } = job
  const status = verifyStatus(state, job)
  if (status.error) {
    const message = `the verification of ${target} is retrying: ${status.error.message}`
    const next = status.error.next ?? 'shoal backup status'
    return { health: 'warn', code: 'backup_unverified', message, next }
  }
  if (!isVerifyLate(state, job, nowMs)) return undefined
  const age = formatDuration(nowMs - (job.finished_ms ?? job.created_ms))
  return {
    health: 'warn',
    code: 'backup_unverified',
    message: `no verification of the backups in ${target} has been completed for ${age}`,
    next: 'check its progress and its limit: shoal backup status',
  }
}

/** Returns the finding for a volume that clients use, or can use for long, before it has all of its data. */
function fillFinding(state: ClusterState, job: RestoreJobRecord): Finding | undefined {
  const fill = fillOf(state, job)
  const volume = volumeById(state, job.volume)
  const { name, recycled } = volume
  if (!fill || recycled || !(fill.is_used || fill.is_on_demand)) return undefined
  const backup = fullName(job.source.target, job.source)
  const resume = `shoal backup restore ${name} --resume`
  if (isInDoubt(state, fill)) {
    return {
      health: 'warn',
      code: 'restore_incomplete',
      message: `the restore of ${name} has stopped, because the recovered cluster may not know of the last writes`,
      next: `to restore all that it has as missing, which may undo those writes: ${resume}`,
    }
  }
  if (fill.damaged.length > 0) {
    return {
      health: 'warn',
      code: 'restore_incomplete',
      message: `requests for ${formatSize(lengthOf(fill.damaged))} of ${name} fail, because ${backup} is damaged`,
      next: `repair the backup, and run: ${resume}; or, to accept older data or zeros there, add --skip-damaged`,
    }
  }
  if (fill.is_on_demand && schedulesOf(state, volume).length > 0) {
    return {
      health: 'warn',
      code: 'restore_incomplete',
      message: `${name} gets none of its scheduled snapshots and backups, because it is restored from ${backup} only on demand`,
      next: `to restore all of it: ${resume}`,
    }
  }
  return {
    health: 'ok',
    code: 'restore_serving',
    message: `${formatSize(lengthOf(fill.missing))} of ${name} depend on ${backup}, and it has no snapshots or backups until they are restored`,
    next: fill.is_on_demand ? `to restore all of it: ${resume}` : 'shoal backup status',
  }
}

function restoreFinding(state: ClusterState, job: RestoreJobRecord): Finding | undefined {
  const { name, recycled } = volumeById(state, job.volume)
  if (job.is_done && !recycled) {
    const message = `${name} was restored without ${job.missing.length} damaged ranges`
    const next = `shoal backup status lists them; to dismiss this: shoal backup cancel ${name}`
    return { health: 'warn', code: 'restore_incomplete', message, next }
  }
  if (!job.status.error || recycled) return undefined
  const message = `the restore of ${name} is retrying: ${job.status.error.message}`
  return {
    health: 'warn',
    code: 'restore_failed',
    message,
    next: job.status.error.next ?? 'shoal backup status',
  }
}
