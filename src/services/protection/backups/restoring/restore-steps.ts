// The steps and the errors that both kinds of restore have: those that keep their volume from its clients
// (`Restorer`), and those that let it serve them meanwhile (`Filler`).

import { isDeepStrictEqual } from 'node:util'
import { ShoalError } from '../../../../common/errors.ts'
import { formatSize } from '../../../../common/units.ts'
import type { ClusterPort } from '../../../../data/cluster-port.ts'
import type { Applied, Command, RestoreStep } from '../../../../data/command.ts'
import type { ClusterState, PlannedSnapshot, RestoreJobRecord } from '../../../../data/state.ts'
import { toTaskError } from '../../../../state/documents/tasks.ts'
import { snapshotWith, volumeById } from '../../../../state/sites.ts'
import { readIndexUsage, refuseFullIndex } from '../../../volume/snapshots/space.ts'
import { awaitSealed } from '../../jobs/job.ts'
import { type Archive, type Chain, linksOf } from '../format/archive.ts'
import { type BackupId, fullName, manifestPrefix } from '../format/layout.ts'
import type { Targets } from '../targets/targets.ts'
import { abandonRestores, keepsVolumes, taskOfRestore } from './restore-task.ts'

/** Returns the command that applies a step to the restore of a volume. */
export function restoreStep(volume: number, change: RestoreStep): Command {
  return { type: 'change_restore', volume, change }
}

/** Returns the error for a backup that cannot be restored completely. */
export function damagedError(name: string, why: string, first = ''): ShoalError {
  return new ShoalError('would_lose_data', `backup ${name} is damaged`, {
    why,
    next: `${first}restore another backup, or what is left of this one: shoal backup restore ${name} NEW --skip-damaged`,
  })
}

function vanishedError(source: RestoreJobRecord['source']): ShoalError {
  const name = fullName(source.target, source)
  return new ShoalError('not_found', `backup ${name} has been deleted during its restore`, {
    why: 'another cluster or program also changes this target',
    next: `restore another backup: shoal backup list ${source.target}/${source.volume}`,
  })
}

/**
 * Checks that a backup is not known to restore the wrong data.
 * @throws ShoalError `would_lose_data` if the backup, or one that it builds on, has failed a test restore.
 */
export async function refuseWrongContent(
  archive: Archive,
  id: BackupId,
  chain: Chain,
): Promise<void> {
  const ends = new Map(linksOf(chain).map(({ at }) => [`${at.volume}/${at.chain}`, at]))
  for (const end of ends.values()) {
    const notes = [...(await archive.notesOf(end))].filter(([sequence]) => sequence <= end.sequence)
    if (notes.some(([, texts]) => texts.includes('differs')))
      throw damagedError(fullName(archive.name, id), 'a test restore has given the wrong content')
  }
}

/** Says what an incomplete chain lacks. */
export function describeDamage(chain: Chain): string {
  const { sequence, manifest, gaps } = linksOf(chain).find(
    link => !link.manifest || link.gaps.length > 0,
  )!
  if (sequence < 0) return 'the backup of its image, on which it builds, lacks objects'
  if (!manifest)
    return `the manifest at position ${sequence} of its chain is missing, unreadable or disputed`
  return `${manifest.snapshot} lacks the objects for ${formatSize(gaps[0]![1])} at byte ${gaps[0]![0]}`
}

/** Returns a restore as `state` has it, unless it has ended. Its volume may have another by now. */
export function presentOf(
  state: ClusterState,
  job: RestoreJobRecord,
): RestoreJobRecord | undefined {
  const now = state.sites.restores.find(one => one.volume === job.volume && !one.is_done)
  return isDeepStrictEqual([now?.source, now?.in_place], [job.source, job.in_place])
    ? now
    : undefined
}

/** Returns the error of an attempt that may not continue. */
export function supersededError(): ShoalError {
  return new ShoalError('conflict', 'the restore has ended, or continues on another peer')
}

/** Returns the error of an attempt that an accepted loss may have taken some writes from. */
export function lossError(): ShoalError {
  return new ShoalError('conflict', 'data was given up during the restore, so it starts again')
}

/** Applies a step that names no transfer. @throws ShoalError `conflict` if the restore has ended. */
export async function applyStep(
  cluster: ClusterPort,
  job: RestoreJobRecord,
  step: RestoreStep,
): Promise<Applied> {
  const applied = await cluster.change(state => {
    if (!presentOf(state, job)) throw supersededError()
    return restoreStep(job.volume, step)
  })
  return applied!
}

/** Takes a snapshot of a restore in place, unless an earlier attempt has. */
export async function takeSnapshot(
  cluster: ClusterPort,
  job: RestoreJobRecord,
  { identity }: PlannedSnapshot,
  step: RestoreStep,
  signal: AbortSignal,
): Promise<void> {
  await cluster.catchUp()
  const state = await cluster.state()
  const record = volumeById(state, job.volume)
  if (snapshotWith(record, identity)) return
  refuseFullIndex(state, record.policy, await readIndexUsage(cluster))
  await awaitSealed(cluster, await applyStep(cluster, job, step), signal)
}

/**
 * Undoes the restore of a damaged backup, or lets it continue on demand if it has clients. One without a
 * task could not say why, and so keeps trying.
 */
export async function failRestore(
  cluster: ClusterPort,
  targets: Targets,
  job: RestoreJobRecord,
  damage: ShoalError,
): Promise<void> {
  const { source } = job
  // In a directory that has been unmounted, every object seems to be missing.
  const archive = await targets.open(source.target)
  // A deletion begins with the manifest.
  const left = await archive.manifests.names(manifestPrefix(source))
  const cause = left.some(one => one.snapshot === source.snapshot) ? damage : vanishedError(source)
  await cluster.change(state => {
    const now = presentOf(state, job)
    if (!now || !taskOfRestore(state, job)) throw cause
    const { name } = volumeById(state, job.volume)
    const next = `${name} has clients, and so stays; to restore what is left of its backup: shoal backup restore ${name} --resume --skip-damaged`
    const isOfBackup = cause.message.startsWith('backup ')
    const error = isOfBackup && keepsVolumes(state, now) ? withNext(cause, next) : cause
    return abandonRestores(state, now, { state: 'failed', error: toTaskError(error) })
  })
}

function withNext({ code, message, why }: ShoalError, next: string): ShoalError {
  return new ShoalError(code, message, { why, next })
}
