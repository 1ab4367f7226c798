// Decides whether the replicas of absent disks have anywhere to be rebuilt. The reconciler acts on the
// answer, and `shoal status` predicts it.
import { countPositions } from '../../../common/shards.ts'
import { downDisks } from '../../../data/presence.ts'
import { type ClusterState, width } from '../../../data/state.ts'
import { maxReplicasWithout } from '../placement-input.ts'

/**
 * Selects the disks that are worth giving up, which is pointless if no other disk could hold their
 * data. One free location suffices: if two replicas are gone, rebuilding one of them already lets
 * writes continue. Only the replicas of `policies` count.
 */
export function worthGivingUp(
  state: ClusterState,
  gone: number[],
  policies = state.policies,
): number[] {
  if (gone.length === 0) return gone
  const all = new Set(gone)
  // A disk that went down only recently may return, but cannot receive a replica now.
  const away = new Set([...gone, ...downDisks(state)])
  const placesOf = maxReplicasWithout(state, away)
  const staying = new Set(
    state.disks.filter(({ id, state }) => state !== 'out' && !away.has(id)).map(({ id }) => id),
  )
  const movable = new Set<number>()
  const stuck = new Set<number>()
  for (const policy of policies) {
    const touched = policy.pgs.filter(pg => pg.members.some(disk => all.has(disk)))
    if (touched.length === 0) continue
    const places = placesOf(policy)
    for (const pg of touched) {
      const absent = pg.members.filter(disk => all.has(disk))
      const remaining = pg.members.filter(disk => staying.has(disk))
      const left = countPositions(pg, remaining)
      // The disk was rejoining a PG that already has all its replicas elsewhere.
      if (left >= width(policy)) continue
      const found = left < places ? movable : stuck
      for (const disk of absent) found.add(disk)
    }
  }
  return gone.filter(disk => movable.has(disk) || !stuck.has(disk))
}
