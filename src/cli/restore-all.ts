// Implements `shoal backup restore --all`. Each volume has a job of its own in the cluster, so the command
// keeps no state, and one volume that fails stops no other.
import type { ApiClient } from '../api/client.ts'
import { sleep } from '../common/clock.ts'
import { ShoalError, toShoalError } from '../common/errors.ts'
import { Progress } from '../common/text/progress.ts'

const pollMs = 500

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
 * @throws ShoalError `not_found` if the target has no backups.
 */
export async function startRestores(
  api: ApiClient,
  target: string,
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
  for (const volume of new Set(backups.map(one => one.volume))) {
    const body = { target, volume, snapshot: null, name: volume, ...options }
    try {
      const job =
        restores.find(one => one.volume === volume) ?? (await api.call('backup.restore', { body }))
      all.push({ volume, backup: job.backup, state: job.state, error: job.error?.message ?? null })
    } catch (thrown) {
      const { code, message, why } = toShoalError(thrown)
      const error = code === 'exists' ? null : [message, why].filter(Boolean).join(': ')
      all.push({ volume, backup: null, state: error ? 'failed' : 'exists', error })
    }
  }
  return all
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
