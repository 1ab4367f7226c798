// Follows the restores of `shoal backup restore --all`, `--group` and `--cluster`, and presents each as a row.
import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { ShoalError, toShoalError } from '../../common/errors.ts'
import { follow } from '../../common/follow.ts'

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

/** The restore of one volume. One that `exists` is the backup's original, or was restored earlier. */
export interface VolumeRestore {
  volume: string
  /** The snapshot that a restore into an existing volume leaves. */
  snapshot?: string
  backup: string | null
  state: 'running' | 'restored' | 'exists' | 'renamed' | 'incomplete' | 'failed'
  error: string | null
  /** What the operator should know about the choice of the backup. */
  warning?: string
  /** The ID of its task. */
  task?: string
  /** Set for a restore that ends only together with the others of its group. */
  is_joint?: true | undefined
}

/** Returns the row for a restore that the cluster lists. */
export function rowOf(restore: Reply<'backup.restore'>): VolumeRestore {
  const { volume, snapshot, backup, warning, task } = restore
  return {
    volume,
    ...(snapshot && { snapshot }),
    backup,
    state: stateOf(restore),
    error: errorOf(restore),
    ...(warning && { warning }),
    ...(task && { task }),
  }
}

/** Returns the state to show for a restore. One that waits for its turn is shown as running. */
function stateOf({ state }: Reply<'backup.restore'>): VolumeRestore['state'] {
  if (state === 'on_demand') return 'failed'
  return state === 'waiting' ? 'running' : state
}

/** Returns why a restore that the cluster lists does not advance, or null if it does. */
export function errorOf({ volume, state, error }: Reply<'backup.restore'>): string | null {
  if (state !== 'on_demand') return error?.message ?? null
  return `it has been cancelled or has failed; to complete it: shoal backup restore ${volume} --resume`
}

/** Returns why a restore that has ended has not succeeded, or null if it has. */
export async function failureOf(
  api: ApiClient,
  restore: { volume: string; snapshot?: string | null; task?: string },
): Promise<ShoalError | null> {
  if (await hasSucceeded(api, restore)) return null
  // A restore that was started below level 5 has no task, and the outcome of another may have expired.
  const params = { id: restore.task! }
  const outcome = restore.task && (await api.call('task.show', { params }).catch(() => undefined))
  const error = outcome ? outcome.error : undefined
  if (error) return new ShoalError(error.code, error.message, { why: error.why, next: error.hint })
  return new ShoalError('not_found', `the restore of ${restore.volume} was cancelled`, {
    next: 'shoal history',
  })
}

/** Returns the state and the error of a row whose restore has ended. */
export async function endOf(
  api: ApiClient,
  row: Parameters<typeof failureOf>[1],
): Promise<Pick<VolumeRestore, 'state' | 'error'>> {
  const failure = await failureOf(api, row)
  if (!failure) return { state: 'restored', error: null }
  return { state: 'failed', error: [failure.message, failure.why].filter(Boolean).join(': ') }
}

/** Whether a restore that has ended has left its result. An undone one deletes or releases that. */
async function hasSucceeded(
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
function exists(api: ApiClient, name: string): Promise<boolean> {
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
  const read = async () =>
    new Map((await api.call('backup.status')).restores.map(job => [job.volume, job]))
  const jobs = await follow(read, now => {
    const running = own.filter(
      one => now.has(one.volume) && stateOf(now.get(one.volume)!) === 'running',
    )
    const isHeld = own.some(one => one.is_joint && now.get(one.volume)?.state === 'failed')
    const progress = { done: own.length - running.length, total: own.length, unit: 'items' }
    return running.length > 0 && !isHeld ? { label, progress } : null
  })
  const all: VolumeRestore[] = []
  for (const one of started) {
    const job = jobs.get(one.volume)
    if (one.backup === null) all.push(one)
    else if (job) all.push({ ...one, state: stateOf(job), error: errorOf(job) })
    else all.push({ ...one, ...(await endOf(api, one)) })
  }
  return all
}
