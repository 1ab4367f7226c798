// Chooses and validates `min_in_sync`, the smallest in-sync set with which a policy's PGs accept
// writes.
import { defaultMinInSync } from '../../common/defaults.ts'
import { ShoalError } from '../../common/errors.ts'
import { downDisks } from '../../data/presence.ts'
import { type ClusterState, type PolicyRecord, width } from '../../data/state.ts'
import { availabilityOf, volumesOf } from '../views.ts'

/**
 * Returns `minInSync`.
 * @throws ShoalError `bad_request` if it exceeds `copies`.
 */
export function checkMinInSync(minInSync: number, copies: number): number {
  if (minInSync <= copies) return minInSync
  const message = `a policy with ${copies} replicas cannot require ${minInSync} in sync`
  throw new ShoalError('bad_request', message, {
    next: `choose --min-in-sync between 1 and ${copies}`,
  })
}

/**
 * Returns the `min_in_sync` that `policy` gets when its number of replicas changes to `copies`.
 *
 * More replicas raise it to the default of a new policy. If the policy has volumes, it rises only as
 * far as replicas are in sync now; otherwise writes would block until the new replicas are built.
 */
export function adjustedMinInSync(
  state: ClusterState,
  policy: PolicyRecord,
  copies: number,
): number {
  const current = Math.min(policy.min_in_sync, copies)
  if (copies <= width(policy)) return current
  const [hasVolumes, down] = [volumesOf(state, policy.id).length > 0, downDisks(state)]
  const wouldBlock = (min_in_sync: number) =>
    hasVolumes && availabilityOf({ ...policy, min_in_sync }, down).state === 'blocked'
  let raised = defaultMinInSync(copies)
  while (raised > current && wouldBlock(raised)) raised--
  return Math.max(current, raised)
}
