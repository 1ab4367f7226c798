// Placement groups that serve nothing: their last copy in sync came back without its last writes.
import {
  type ClusterState,
  isActive,
  needsFullRebuild,
  type PolicyRecord,
  peerName,
} from '../../data/state.ts'
import { volumesText } from '../views.ts'
import type { Finding } from './status.ts'

export function lostWritesFinding(state: ClusterState, policy: PolicyRecord): Finding | null {
  const stopped = policy.pgs.filter(pg => pg.in_sync.every(disk => needsFullRebuild(pg, disk)))
  if (stopped.length === 0) return null
  const holders = new Set(stopped.flatMap(pg => pg.in_sync))
  const names = state.disks
    .filter(disk => holders.has(disk.id))
    .map(disk => `disk ${disk.id} (${disk.path}) of ${peerName(state, disk.peer)}`)
  const volumes = state.volumes.filter(one => one.policy === policy.id && isActive(one))
  const [first] = volumes
  // Recovered are the groups of a policy, by the way of a volume.
  if (!first) return null
  return {
    health: 'error',
    code: 'last_copy_lost_writes',
    message:
      `${volumesText(state, policy)}: ${stopped.length} placement groups serve nothing: their last ` +
      `copy in sync, on ${names.join(', ')}, is an older one or lost its last writes`,
    next:
      `shoal volume recover ${first.name} says what may be old, and lets it go on from what is left` +
      (volumes.length > 1 ? `; so for each volume of ${policy.name}` : ''),
  }
}
