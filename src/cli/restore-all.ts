// Implements `shoal backup restore --all`. Each volume has a job of its own in the cluster, so the command
// keeps no state, and one volume that fails stops no other.
import type { ApiClient } from '../api/client.ts'
import type { Reply } from '../api/contract.ts'
import { sleep } from '../common/clock.ts'
import { ShoalError, toShoalError } from '../common/errors.ts'
import { Progress } from '../common/text/progress.ts'

const pollMs = 500

type Backup = Reply<'backup.list'>[number]

/** The options that apply to every volume. */
export interface RestoreOptions {
  policy: string | null
  encrypt: boolean | undefined
  skip_damaged: boolean
  with_settings?: boolean
}

/** The restore of one volume. One that `exists` was there before, whether restored or not. */
export interface VolumeRestore {
  volume: string
  backup: string | null
  state: 'running' | 'restored' | 'exists' | 'incomplete' | 'failed'
  error: string | null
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
  const backups = await api.call('backup.list', { params: { name: target } })
  if (backups.length === 0) {
    throw new ShoalError('not_found', `${target} has no backups`, {
      next: 'check its address: shoal backup target list',
    })
  }
  const { restores } = await api.call('backup.status')
  const all: VolumeRestore[] = []
  const chosen = cluster === null ? backups : writtenBy(backups, cluster)
  for (const [volume, own] of Map.groupBy(chosen, one => one.volume)) {
    const snapshot = cluster === null ? null : own.at(-1)!.snapshot
    const body = { target, volume, snapshot, name: volume, ...options }
    try {
      const job =
        restores.find(one => one.volume === volume) ?? (await api.call('backup.restore', { body }))
      all.push({ volume, backup: job.backup, state: job.state, error: job.error?.message ?? null })
    } catch (thrown) {
      const { code, message, why } = toShoalError(thrown)
      const isInDoubt = code === 'conflict' && cluster === null && writersOf(chosen).size > 1
      const detail = isInDoubt ? chooseOne(writersOf(chosen)) : why
      const error = code === 'exists' ? null : [message, detail].filter(Boolean).join(': ')
      all.push({ volume, backup: null, state: error ? 'failed' : 'exists', error })
    }
  }
  return all
}

/**
 * Returns the backups of the cluster that has the name `cluster`, or whose ID begins with these 8 digits.
 * They include those whose manifest is damaged, so that no older backup passes for the newest.
 * @throws ShoalError `not_found`; `conflict` if several clusters have had that name.
 */
function writtenBy(backups: Backup[], cluster: string): Backup[] {
  const writers = writersOf(backups)
  const found = [...writers].filter(([id, name]) => id === cluster || name === cluster)
  if (found.length === 1) return backups.filter(one => one.cluster_id === found[0]![0])
  const next = chooseOne(writers)
  if (found.length === 0)
    throw new ShoalError('not_found', `the target has no backups of cluster ${cluster}`, { next })
  throw new ShoalError('conflict', `several clusters have had the name ${cluster}`, { next })
}

/** Returns the name of each cluster by the start of its ID. It is null if no manifest states it. */
function writersOf(backups: Backup[]): Map<string, string | null> {
  const writers = new Map<string, string | null>()
  for (const { cluster_id, cluster } of backups)
    writers.set(cluster_id, cluster ?? writers.get(cluster_id) ?? null)
  return writers
}

function chooseOne(writers: Map<string, string | null>): string {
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
  // The requests may have run on a voter, whose state can be ahead. A lookup that misses catches up.
  const exists = ({ volume }: VolumeRestore) =>
    api
      .call('volume.show', { params: { name: volume }, query: { usage: false } })
      .then(Boolean, thrown => {
        if (toShoalError(thrown).code === 'not_found') return false
        throw thrown
      })
  for (const one of own) await exists(one)
  const bar = label === null || own.length === 0 ? null : new Progress(label, 'items')
  for (; ; await sleep(pollMs)) {
    const jobs = new Map((await api.call('backup.status')).restores.map(job => [job.volume, job]))
    const running = own.filter(one => jobs.get(one.volume)?.state === 'running')
    bar?.update(own.length - running.length, own.length)
    if (running.length > 0) continue
    const all: VolumeRestore[] = []
    for (const one of started) {
      const job = jobs.get(one.volume)
      if (one.backup === null) all.push(one)
      else if (job) all.push({ ...one, state: job.state, error: job.error?.message ?? null })
      else if (await exists(one)) all.push({ ...one, state: 'restored', error: null })
      else all.push({ ...one, state: 'failed', error: 'it was cancelled' })
    }
    return all
  }
}
