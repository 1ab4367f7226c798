import { checkPolicies } from '../input/policy.ts'
import { checkTopology } from '../input/topology.ts'
import { PLACES_DISKS_FEW } from '../limits.ts'
import type { Policy, Topology } from '../types.ts'
import { buildPolicyTree } from './policy-tree.ts'

/**
 * For how many members of one PG a plan finds places under all rules of a policy: its width, or fewer.
 * MORE DISKS NEVER HAVE ROOM FOR LESS, so a few from everywhere nearly always answer for 10,000.
 */
export function maxMembersIn(topology: Topology): (policy: Policy) => number {
  const all = checkTopology(topology)
  const every = Math.ceil(all.disks.length / PLACES_DISKS_FEW)
  const few = { ...all, disks: all.disks.filter((_, at) => at % every === 0) }
  return asked => {
    const [policy] = checkPolicies([asked])
    const places = buildPolicyTree(few, policy).membersPerPg
    return places === policy.width ? places : buildPolicyTree(all, policy).membersPerPg
  }
}
