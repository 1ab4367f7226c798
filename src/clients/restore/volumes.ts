// Implements `shoal backup restore --all`, and follows the restores of that and of `--group`. Each
// volume has a job of its own in the cluster, so the command keeps no state, and one job that fails
// stops no other.
import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { sleep } from '../../common/clock.ts'
import { toShoalError } from '../../common/errors.ts'
import { Progress } from '../../common/text/progress.ts'
import {
  type Backup,
  candidatesOf,
  chooseAll,
  chooseOne,
  writersOf,
} from '../../services/protection/backups/restore-choice.ts'

const pollMs = 500

/** The options that apply to every volume. */
export interface RestoreOptions {
  policy: string | null
  encrypt: boolean | undefined
  skip_damaged: boolean
  with_settings?: boolean
  rollback?: boolean
  /** A time in ms since the Unix epoch. Backups that were taken later do not count. */
  at_ms?: number
  /** The suffix that is appended to the name of each original volume to name its restored copy. */
  suffix: string
}

/** The restore of one volume. One that `exists` was there before, whether restored or not. */
export interface VolumeRestore {
  volume: string
  /** The snapshot that a restore into an existing volume leaves. */
  snapshot?: string
  backup: string | null
  state: 'running' | 'restored' | 'exists' | 'renamed' | 'incomplete' | 'failed'
  error: string | null
  /** What the operator should know about the choice of the backup. */
  warning?: string
  /** Set for a rollback that ends only together with the other rollbacks of its group. */
  is_joint?: true | undefined
}

/**
 * Starts to restore the newest backup of each volume in a target, unless its name is taken.
 * `cluster` limits that to the backups of one cluster; see `writtenBy`.
 * @throws ShoalError `not_found` if the target has no backups; the errors of `writtenBy`.
 */
export async function startRestores(
  api: ApiClient,
  target: string,
  cluster: string | null,
  options: RestoreOptions,
): Promise<VolumeRestore[]> {
  const backups = candidatesOf(await api.call('backup.list', { params: { name: target } }), {
    ...options,
    target,
    cluster,
  })
  const { restores } = await api.call('backup.status')
  const all: VolumeRestore[] = []
  for (const { backup, skip, warning } of chooseAll(backups)) {
    const volume = backup.volume + options.suffix
    // The volume of that name may be the new one, and empty.
    const isSuspect = skip?.isDisplacing && options.suffix === ''
    try {
      const running = restores.find(one => one.volume === volume)
      if (running) all.push(rowOf(running))
      else if (!skip)
        all.push(warned(await startRestore(api, backup, cluster !== null, options), warning))
      else if (skip.state === 'failed' && !isSuspect && (await exists(api, volume)))
        all.push({ volume, backup: null, state: 'exists', error: null })
      else all.push({ volume, backup: null, state: skip.state, error: skip.why })
    } catch (thrown) {
      const { code, message, why } = toShoalError(thrown)
      const isInDoubt = code === 'conflict' && writersOf(backups).size > 1
      const detail = isInDoubt ? chooseOne(writersOf(backups)) : why
      const error = code === 'exists' ? null : [message, detail].filter(Boolean).join(': ')
      all.push({ volume, backup: null, state: error ? 'failed' : 'exists', error })
    }
  }
  return all
}

/**
 * Starts to restore one backup. Unless the operator has named the backup (`isNamed`), the cluster
 * checks that it is certainly the newest of its volume.
 */
export async function startRestore(
  api: ApiClient,
  { target, volume, snapshot }: Backup,
  isNamed: boolean,
  { suffix, ...options }: RestoreOptions & { dry_run?: boolean },
): Promise<VolumeRestore> {
  const selector = { target, volume, snapshot: isNamed ? snapshot : null }
  const body = { ...selector, name: volume + suffix, ...options }
  return rowOf(await api.call('backup.restore', { body }))
}

/** Returns the row for a restore that the cluster lists. */
export function rowOf(restore: Reply<'backup.restore'>): VolumeRestore {
  const { volume, snapshot, backup, error, warning } = restore
  const row = {
    volume,
    ...(snapshot && { snapshot }),
    backup,
    state: stateOf(restore),
    error: error?.message ?? null,
  }
  return warned(row, warning)
}

/** Returns the state to show for a restore. One that waits for its turn is shown as running. */
function stateOf({ state }: Reply<'backup.restore'>): VolumeRestore['state'] {
  return state === 'waiting' ? 'running' : state
}

/** Returns the row with a further warning, if there is one. */
export function warned(row: VolumeRestore, warning: string | undefined): VolumeRestore {
  return warning ? { ...row, warning: [row.warning, warning].filter(Boolean).join('; ') } : row
}

/** Whether a restore that has ended has left its result. A cancelled one deletes or releases that. */
export async function hasSucceeded(
  api: ApiClient,
  { volume, snapshot }: { volume: string; snapshot?: string | null },
): Promise<boolean> {
  if (!(await exists(api, volume))) return false
  if (!snapshot) return true
  const all = await api.call('snapshot.list', { query: { volume, usage: false } })
  return all.some(one => one.name === snapshot && one.expires_at === null)
}

/**
 * Waits until this peer knows the newest cluster state. A request may have run on a voter, whose
 * state can be ahead.
 */
export async function catchUp(api: ApiClient): Promise<void> {
  await api.call('volume.list', { query: { current: true, usage: false, limit: 1 } })
}

/** Returns whether a volume has this name. */
export function exists(api: ApiClient, name: string): Promise<boolean> {
  return api
    .call('volume.show', { params: { name }, query: { usage: false } })
    .then(Boolean, thrown => {
      if (toShoalError(thrown).code === 'not_found') return false
      throw thrown
    })
}

/** Waits until each restore has ended or has failed an attempt. A null `label` hides the progress. */
export async function followRestores(
  api: ApiClient,
  started: VolumeRestore[],
  label: string | null,
): Promise<VolumeRestore[]> {
  const own = started.filter(one => one.backup !== null)
  await catchUp(api)
  const bar = label === null || own.length === 0 ? null : new Progress(label, 'items')
  for (; ; await sleep(pollMs)) {
    const jobs = new Map((await api.call('backup.status')).restores.map(job => [job.volume, job]))
    const running = own.filter(
      one => jobs.has(one.volume) && stateOf(jobs.get(one.volume)!) === 'running',
    )
    bar?.update(own.length - running.length, own.length)
    const isHeld = own.some(one => one.is_joint && jobs.get(one.volume)?.state === 'failed')
    if (running.length > 0 && !isHeld) continue
    const all: VolumeRestore[] = []
    for (const one of started) {
      const job = jobs.get(one.volume)
      if (one.backup === null) all.push(one)
      else if (job) all.push({ ...one, state: stateOf(job), error: job.error?.message ?? null })
      else if (await hasSucceeded(api, one)) all.push({ ...one, state: 'restored', error: null })
      else all.push({ ...one, state: 'failed', error: 'it was cancelled' })
    }
    return all
  }
}
