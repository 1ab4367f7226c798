// Keeps the removal of an absent disk from making an unverified replica the last one of its PG. That replica
// would then be trusted, although it may be an old image (docs/internals/protocol.md, rule 57).

import { ShoalError } from '../common/errors.ts'
import { loneUnverifiedReplica } from '../common/shards.ts'
import { absentDisks, type Observations } from '../data/presence.ts'
import { type ClusterState, peerName } from '../data/state.ts'

/**
 * Checks that no unverified replica waits for one of the disks that are to be `removed`.
 * @throws ShoalError `would_lose_data`.
 */
export function refuseUnverifiedSurvivors(
  state: ClusterState,
  removed: ReadonlySet<number>,
  seen: Observations,
): void {
  const absent = absentDisks(state, seen)
  const stays = (disk: number) => !absent.has(disk) && !removed.has(disk)
  const isUnverified = (disk: number) => seen.isUnverified?.(disk) ?? false
  const survivors = new Set(
    state.policies
      .flatMap(policy => policy.pgs)
      .filter(pg => pg.in_sync.some(disk => removed.has(disk)))
      .map(pg => loneUnverifiedReplica(pg, stays, isUnverified)),
  )
  const disks = state.disks.filter(disk => survivors.has(disk.id))
  if (disks.length === 0) return
  const peers = [...new Set(disks.map(disk => peerName(state, disk.peer)))].join(' and ')
  throw new ShoalError('would_lose_data', `the remaining replicas on ${peers} are not confirmed`, {
    why: 'they have restarted, and no other replica has confirmed that they are current',
    next:
      `on ${peers}, unless restored from a snapshot: shoal cluster vouch; after a restore, bring ` +
      'the other disks back, or give up their writes: shoal policy recover POLICY --restored',
  })
}
