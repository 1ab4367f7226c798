// Rounds the shares of all policies to targets (docs/internals/placement.md, step 3). Each policy's
// rounding error is carried over to the next, and flow rounding corrects what remains.
import { isBalanced, type Prepared } from '../plan-policy.ts'
import type { DomainTree } from '../tree/domain-tree.ts'
import { balanceSums } from './flow-rounding.ts'
import { addRoundingError, errorsByNode } from './rounding-error.ts'
import { chooseTargets } from './tree-rounding.ts'

/**
 * Sets `target` of every policy to its shares rounded down or up, such that few members move and
 * the sum over all policies is within one slot of its share in every domain.
 */
export function roundPolicies(domains: DomainTree, policies: readonly Prepared[]): void {
  const errors = new Float64Array(domains.nodeCount)
  // Count the balanced policies first, so that the others adapt and an unchanged map moves nothing.
  const balanced = policies.map(isBalanced)
  policies.forEach((one, i) => {
    if (balanced[i]) addRoundingError(errors, one, one.table.load, 1)
  })
  policies.forEach((one, i) => {
    if (balanced[i]) addRoundingError(errors, one, one.table.load, -1)
    const { tree, share, load, target } = one
    target.set(chooseTargets(tree, share, load, errorsByNode(one, errors)))
    addRoundingError(errors, one, target, 1)
  })
  if (policies.length > 1) balanceSums(domains, policies)
}
