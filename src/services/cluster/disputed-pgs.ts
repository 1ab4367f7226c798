// Finds the PGs with blocks whose replicas differ. Their members must stay as they are: dropping one may
// discard the only good version, and a new copy would be a second vote for its source
// (docs/internals/protocol.md, rule 63).

import type { ClusterState, PolicyRecord, VolumeRecord } from '../../data/state.ts'
import { pgOf } from '../../placement/lookup/pg-hash.ts'

/** What a task says while it waits for such PGs. */
export const disputeObstacle = 'waiting until the replicas no longer differ: shoal status'

/** Returns the indexes of the policy's PGs that hold a disputed block. */
export function disputedPgs(state: ClusterState, policy: PolicyRecord): Set<number> {
  const indexes = new Set<number>()
  for (const { volume: id, disputed = [] } of state.damage) {
    const volume = disputed.length > 0 ? state.volumes.find(one => one.id === id) : undefined
    for (const { layer, first, count } of disputed) {
      if (!volume || policyOfLayer(volume, layer) !== policy.id) continue
      const extentOf = (block: number) => Math.floor(block / policy.blocks_per_extent)
      for (let extent = extentOf(first); extent <= extentOf(first + count - 1); extent++)
        indexes.add(pgOf(BigInt(id), extent, policy.pg_count))
    }
  }
  return indexes
}

/** Returns the policy that stores a layer. During a change of policy, the old layer has the former one. */
function policyOfLayer({ policy, conversion }: VolumeRecord, layer: number): number {
  const isOld = conversion && conversion.phase !== 'draining' && conversion.layer === layer
  return isOld ? conversion.policy : policy
}
