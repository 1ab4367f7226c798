// Determines how many PGs each disk would hold under a policy, without planning a table. The
// cluster uses it to predict the usage of the disks after the loss of a peer.
import { checkPolicies } from '../input/policy.ts'
import { checkTopology } from '../input/topology.ts'
import { GRID } from '../limits.ts'
import { buildPolicyTree, DISK } from '../tree/policy-tree.ts'
import type { Id, Policy, Topology } from '../types.ts'
import { fairShares } from './fair-share.ts'

/** The distribution of one policy's PGs. A planned table is within about one PG of it. */
export interface DiskShares {
  /** The policy's width, or fewer if the topology has too few failure domains. */
  readonly membersPerPg: number
  /** The fractional number of PGs on each eligible disk. */
  readonly pgs: ReadonlyMap<Id, number>
}

/**
 * Returns a function that distributes `pgCount` PGs of a policy over the topology.
 * @throws PlacementError if the topology is invalid. The returned function throws it for an invalid
 *   policy.
 */
export function diskSharesIn(topology: Topology): (policy: Policy, pgCount: number) => DiskShares {
  const checked = checkTopology(topology)
  return (unchecked, pgCount) => {
    const [policy] = checkPolicies([unchecked])
    const tree = buildPolicyTree(checked, policy)
    const shares = fairShares(tree, pgCount)
    const pgs = new Map<Id, number>()
    for (let i = 0; i < tree.diskCount; i++)
      pgs.set(checked.ids[tree.toTopology[i]], shares[tree.levelFirst[DISK] + i] / GRID)
    return { membersPerPg: tree.membersPerPg, pgs }
  }
}
