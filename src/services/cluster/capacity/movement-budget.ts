// Computes how much data background movement may still put on each disk. Space is reserved when a
// disk becomes a new member of a PG, so the rule covers rebuilds, drains, added replicas and
// rebalancing alike. A member that returns already owns its space, and its resync is never limited.
import { type ClusterState, isNewMember } from '../../../data/state.ts'
import type { SpaceBudget } from '../../../placement/index.ts'
import { type DiskSpaces, fillOf, roomOf, suspendRatio } from './disk-space.ts'
import { addTo, ReplicaSizes } from './replica-sizes.ts'

/** A `SpaceBudget` whose disks and policies are named by their numeric IDs. */
export interface MovementBudget extends SpaceBudget {
  readonly suspended: ReadonlySet<number>
}

/**
 * Returns the budget for the next batch of moves. A disk without a report is not limited, because a
 * gossip failure must not prevent a rebuild.
 *
 * @param spaces The reports of the live disks.
 * @param unreported Bytes by disk ID that were copied so recently that the reports may lack them.
 */
export function movementBudget(
  state: ClusterState,
  spaces: DiskSpaces,
  unreported: ReadonlyMap<number, number> = new Map(),
): MovementBudget {
  const current: DiskSpaces = new Map(
    [...spaces].map(([disk, { used, free }]) => {
      const copied = unreported.get(disk) ?? 0
      return [disk, { used: used + copied, free: free - copied }]
    }),
  )
  const sizes = new ReplicaSizes(state, current)
  // PGs differ in size, so the unreported bytes are charged a second time. Movement then takes at
  // most half of the remaining room before a report shows what the copies really took.
  const room = new Map(
    [...current].map(([disk, space]) => [disk, roomOf(space) - (unreported.get(disk) ?? 0)]),
  )
  const suspended = new Set<number>()
  for (const { id, pgs } of state.policies) {
    for (const pg of pgs) {
      for (const { disk } of pg.out) {
        const space = spaces.get(disk)
        if (!space || !isNewMember(pg, disk)) continue
        const bytes = sizes.of(id)
        addTo(room, disk, -bytes)
        if (bytes > 0 && fillOf(space) >= suspendRatio) suspended.add(disk)
      }
    }
  }
  return { room, suspended, bytesOf: policy => sizes.of(Number(policy)) }
}
