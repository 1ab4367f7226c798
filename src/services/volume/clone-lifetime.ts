// Checks who may give a clone an expiry. An expired clone does not pass through the recycle bin, so
// shortening the life of an existing one is a purge with a delay.

import { ShoalError } from '../../common/errors.ts'
import { type Caller, requireRole } from '../../common/roles.ts'
import type { Command } from '../../data/command.ts'
import { requireLevel } from '../../data/level.ts'
import type { ClusterState, VolumeRecord } from '../../data/state.ts'
import { isDisposable } from '../../state/documents/disposable.ts'

/** Returns the command that lets the clone with this ID expire `keep_ms` from now, or with null never. */
export function expiryCommand(
  state: ClusterState,
  volume: number,
  keep_ms: number | null,
): Command {
  requireLevel(state, 6, 'the expiry of a clone')
  return { type: 'set_clone_expiry', volume, keep_ms }
}

/**
 * Returns the commands that change the expiry of an existing clone. `nowMs` is the cluster time.
 * @throws ShoalError `usage` for a volume that is no clone; `denied` if it needs the role admin.
 */
export function planExpiry(
  state: ClusterState,
  volume: VolumeRecord,
  keepMs: number | null,
  { caller, nowMs }: { caller: Caller; nowMs: number },
): Command[] {
  const { id, name, parent, expiry } = volume
  if (keepMs === null) return expiry ? [expiryCommand(state, id, null)] : []
  if (!parent && !expiry && !volume.fill?.is_on_demand)
    throw new ShoalError('usage', `${name} is not a clone, and so cannot expire`, {
      next: `to keep its snapshots for a time: shoal schedule add --help`,
    })
  const isEarlier = nowMs + keepMs < (expiry?.expires_ms ?? Infinity)
  if (isEarlier && !isDisposable(state, volume))
    requireRole(caller, 'admin', 'shortening the life of a clone that is not disposable')
  return [expiryCommand(state, id, keepMs)]
}

/** Returns the lifetime in ms that a clone was last given, or null if it does not expire. */
export function lifetimeOf({ expiry }: VolumeRecord): number | null {
  return expiry ? expiry.expires_ms - expiry.set_ms : null
}
