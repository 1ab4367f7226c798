// Whether there is room elsewhere for what lies on some disks: answered by the placement itself.
import type { ClusterState, PolicyRecord } from '../data/state.ts'
import { PlacementError, placesIn } from '../placement/index.ts'
import { placementPolicy, topologyOf } from './planning/placement-input.ts'

/** For how many members of one group there are places, at most its width, when `gone` are gone. */
export function placesWithout(
  state: ClusterState,
  gone: ReadonlySet<number>,
): (policy: PolicyRecord) => number {
  const disks = topologyOf(state).disks.filter(disk => !gone.has(Number(disk.id)))
  try {
    const places = placesIn({ disks })
    return policy => places(placementPolicy(policy))
  } catch (thrown) {
    // Racks and zones that contradict each other: nobody takes anybody's place before that is corrected.
    if (thrown instanceof PlacementError) return () => 0
    throw thrown
  }
}
