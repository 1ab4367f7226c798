// Implements `shoal backup restore --all`, and the steps that it shares with `--group`. Each volume has a
// job of its own in the cluster, so the command keeps no state, and one job that fails stops no other.
import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { sleep } from '../../common/clock.ts'
import { ShoalError, toShoalError } from '../../common/errors.ts'
import { Progress } from '../../common/text/progress.ts'
import { type Backup, chooseAll } from './selection.ts'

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
  is_joint?: true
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
  const backups = await listBackups(api, target, cluster, options.at_ms)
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
 * Lists the backups in a target, or only those of `cluster`; see `writtenBy`.
 * @throws ShoalError `not_found` if it has none.
 */
export async function listBackups(
  api: ApiClient,
  target: string,
  cluster: string | null,
  atMs = Infinity,
): Promise<Backup[]> {
  const all = await api.call('backup.list', { params: { name: target } })
  // The time of a backup whose manifest is damaged is unknown.
  const backups = all.filter(one => one.taken_at === null || Date.parse(one.taken_at) <= atMs)
  if (backups.length > 0) return cluster === null ? backups : writtenBy(backups, cluster)
  throw new ShoalError(
    'not_found',
    `${target} has no backups${all.length > 0 ? ' of that time' : ''}`,
    {
      next: 'check its address: shoal backup status',
    },
  )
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

/**
 * Returns the backups of the cluster that has the name `cluster`, or whose ID begins with these 8 digits.
 * They include those whose manifest is damaged, so that no older backup passes for the newest.
 * @throws ShoalError `not_found`; `conflict` if several clusters have had that name.
 */
export function writtenBy(backups: Backup[], cluster: string): Backup[] {
  const writers = writersOf(backups)
  const found = [...writers].filter(([id, name]) => id === cluster || name === cluster)
  if (found.length === 1) return backups.filter(one => one.cluster_id === found[0]![0])
  const next = chooseOne(writers)
  if (found.length === 0)
    throw new ShoalError('not_found', `the target has no backups of cluster ${cluster}`, { next })
  throw new ShoalError('conflict', `several clusters have had the name ${cluster}`, { next })
}

/** Returns the name of each cluster by the start of its ID. It is null if no manifest states it. */
export function writersOf(backups: Backup[]): Map<string, string | null> {
  const writers = new Map<string, string | null>()
  for (const { cluster_id, cluster } of backups)
    writers.set(cluster_id, cluster ?? writers.get(cluster_id) ?? null)
  return writers
}

/** Returns the advice to name one of these clusters. */
export function chooseOne(writers: Map<string, string | null>): string {
  const choices = [...writers].map(([id, name]) => (name === null ? id : `${id} (${name})`))
  return `add --from-cluster with one of ${choices.join(', ')}`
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
