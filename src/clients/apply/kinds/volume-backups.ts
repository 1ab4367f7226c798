// Finds the backups of a lost volume whose name a cluster file would give to a new, empty one.

import type { Api } from '../../../api/client.ts'
import { sleep } from '../../../common/clock.ts'
import { toShoalError } from '../../../common/errors.ts'
import type { Context } from '../kind.ts'

/** How long a plan waits for a target. One that is down must not prevent the creation of volumes. */
const listTimeoutMs = 10_000

/** The names of the targets, which are read once for each plan, and whether each still responds. */
const targets = new WeakMap<Context, Promise<Map<string, boolean>>>()

/**
 * Returns a risk if a target has a backup of this name that no volume continues, as after the loss of a
 * cluster. Otherwise, it returns a note if a target could not be read.
 */
export async function checkBackups(
  context: Context,
  name: string,
): Promise<{ risk?: string; note?: string }> {
  if (!targets.has(context)) targets.set(context, readTargets(context.api))
  const responds = await targets.get(context)!
  for (const [target, isUp] of responds) {
    if (!isUp) continue
    const backups = await backupsOf(context.api, target, name)
    if (!backups) responds.set(target, false)
    if (backups?.some(one => one.volume === name && one.owner === null))
      return {
        risk: `create ${name} empty, although ${target} has a backup of an earlier ${name} (shoal backup restore ${target}/${name} ${name})`,
      }
  }
  const unread = [...responds].filter(([, isUp]) => !isUp).map(([target]) => target)
  if (unread.length === 0) return {}
  return { note: `${unread.join(', ')} could not be searched for backups of an earlier ${name}` }
}

async function readTargets(api: Api): Promise<Map<string, boolean>> {
  // A token with a prefix may list targets only within a project.
  const all = await api.call('backup_target.list').catch(thrown => {
    if (toShoalError(thrown).code === 'denied') return []
    throw thrown
  })
  return new Map(all.map(one => [one.name, true]))
}

/** Returns undefined if the target cannot be read in time. */
async function backupsOf(api: Api, target: string, volume: string) {
  const listing = api
    .call('backup.list', { params: { name: target }, query: { volume } })
    .catch(thrown => (['denied', 'not_found'].includes(toShoalError(thrown).code) ? [] : undefined))
  const timer = new AbortController()
  const timeout = sleep(listTimeoutMs, timer.signal).then(
    () => undefined,
    () => undefined,
  )
  return Promise.race([listing, timeout]).finally(() => timer.abort())
}
