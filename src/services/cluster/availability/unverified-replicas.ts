// Finds PGs that serve no I/O because their only present replica has restarted, and no other replica has
// confirmed that it is current. `clusterStatus` shows this instead of `writes_blocked` or `degraded`.

import type { Finding } from '../../../common/finding.ts'
import { loneUnverifiedReplica } from '../../../common/shards.ts'
import { downDisks } from '../../../data/presence.ts'
import { type PolicyRecord, peerName } from '../../../data/state.ts'
import type { HealthContext } from '../health-source.ts'
import { volumesOf, volumesText } from '../views.ts'

/** Returns the `replica_unverified` error, or null if `policy` has no such PG or no volume. */
export function unverifiedFinding(
  { state, reports }: Pick<HealthContext, 'state' | 'reports'>,
  policy: PolicyRecord,
): Finding | null {
  const unverified = reports.disksWhere(disk => disk.unverified)
  if (unverified.size === 0 || volumesOf(state, policy.id).length === 0) return null
  const away = new Set([...downDisks(state), ...state.disks_down.map(one => one.disk)])
  const isPresent = (disk: number) => !away.has(disk)
  const waiting = policy.pgs.filter(
    pg => loneUnverifiedReplica(pg, isPresent, disk => unverified.has(disk)) !== null,
  )
  if (waiting.length === 0) return null
  const members = new Set(waiting.flatMap(pg => pg.in_sync))
  const namesOf = (holds: (disk: number) => boolean) =>
    state.disks
      .filter(disk => members.has(disk.id) && holds(disk.id))
      .map(disk => `disk ${disk.id} on ${peerName(state, disk.peer)}`)
      .join(', ')
  const survivors = state.disks.filter(disk => members.has(disk.id) && isPresent(disk.id))
  const peers = [...new Set(survivors.map(disk => peerName(state, disk.peer)))].join(' and ')
  return {
    health: 'error',
    code: 'replica_unverified',
    message:
      `${volumesText(state, policy)}: ${waiting.length} placement groups are offline: their only ` +
      `available replica, on ${namesOf(isPresent)}, has restarted, and no other replica has confirmed ` +
      'that it is current',
    next:
      `bring back ${namesOf(disk => away.has(disk))}; or, on ${peers}, unless restored from a ` +
      'snapshot: shoal cluster vouch',
  }
}
