// Finds PGs that serve no I/O because their last in-sync replica returned without its latest
// writes. `clusterStatus` shows this instead of the general `writes_blocked` error.
import {
  type ClusterState,
  isActive,
  needsFullRebuild,
  type PolicyRecord,
  peerName,
} from '../../data/state.ts'
import { volumesText } from '../views.ts'
import type { Finding } from './status.ts'

/** Returns the `last_copy_lost_writes` error, or null if `policy` has no such PG or no volume. */
export function lostWritesFinding(state: ClusterState, policy: PolicyRecord): Finding | null {
  const stopped = policy.pgs.filter(pg => pg.in_sync.every(disk => needsFullRebuild(pg, disk)))
  if (stopped.length === 0) return null
  const holders = new Set(stopped.flatMap(pg => pg.in_sync))
  const names = state.disks
    .filter(disk => holders.has(disk.id))
    .map(disk => `disk ${disk.id} (${disk.path}) on ${peerName(state, disk.peer)}`)
  const volumes = state.volumes.filter(one => one.policy === policy.id && isActive(one))
  const [first] = volumes
  // The recovery command takes a volume, although it acts on the policy's PGs.
  if (!first) return null
  return {
    health: 'error',
    code: 'last_copy_lost_writes',
    message:
      `${volumesText(state, policy)}: ${stopped.length} placement groups are offline: their last ` +
      `in-sync replica, on ${names.join(', ')}, was rolled back or lost its latest writes`,
    next:
      `see which data may be stale, and resume from what is left: shoal volume recover ${first.name}` +
      (volumes.length > 1 ? `; repeat this for each volume of policy ${policy.name}` : ''),
  }
}
