// Determines how many members of a PG a topology can hold under a policy's constraints, without
// planning a table. The cluster uses it to detect policies whose PGs would be short.
import { checkPolicies } from '../input/policy.ts'
import { checkTopology } from '../input/topology.ts'
import { SAMPLE_DISKS_MAX } from '../limits.ts'
import type { Policy, Topology } from '../types.ts'
import { buildPolicyTree } from './policy-tree.ts'

/**
 * Returns a function that gives the members per PG that a plan would assign: the policy's width or
 * fewer. Adding disks never lowers the result, so it first tries an evenly spaced sample, which
 * nearly always suffices even for 10,000 disks.
 * @throws PlacementError if the topology is invalid. The returned function throws it for an invalid
 *   policy.
 */
export function maxMembersIn(topology: Topology): (policy: Policy) => number {
  const all = checkTopology(topology)
  const stride = Math.ceil(all.disks.length / SAMPLE_DISKS_MAX)
  const sample = { ...all, disks: all.disks.filter((_, at) => at % stride === 0) }
  return unchecked => {
    const [policy] = checkPolicies([unchecked])
    const members = buildPolicyTree(sample, policy).membersPerPg
    return members === policy.width ? members : buildPolicyTree(all, policy).membersPerPg
  }
}
