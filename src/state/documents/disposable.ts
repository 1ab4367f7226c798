// The policies whose volumes can be made again, such as the clones of developers
// (docs/operating/branches.md). The checks before a stop, the status and the schedules leave them out.
import { Collection } from '../../data/documents.ts'
import type { ClusterState, VolumeRecord } from '../../data/state.ts'
import { policiesReadBy } from '../lookups.ts'
import { dependentVolumes } from '../volume-subsets.ts'

/** The operator's choice, by the ID of the policy. */
export const disposableMarks = new Collection<{ disposable?: boolean }>(
  'policy-disposable',
).ownedBy('policy')

/** Returns whether the operator has made the policy with this ID disposable. */
export function isMarkedDisposable(state: ClusterState, policy: number): boolean {
  return disposableMarks.get(state, `${policy}`)?.disposable ?? false
}

/** Returns whether a volume has a disposable policy. */
export function isDisposable(state: ClusterState, volume: VolumeRecord): boolean {
  return isMarkedDisposable(state, volume.policy)
}

/**
 * Returns the IDs of the policies that only disposable volumes need. A disposable policy is not among them
 * while another volume reads from it, as a clone or during a change of its policy.
 */
export function disposablePolicies(state: ClusterState): Set<number> {
  const marked = state.policies.map(one => one.id).filter(id => isMarkedDisposable(state, id))
  const unneeded = new Set(marked)
  if (marked.length === 0) return unneeded
  for (const volume of dependentVolumes(state)) {
    if (marked.includes(volume.policy)) continue
    for (const id of policiesReadBy(state, volume)) unneeded.delete(id)
  }
  return unneeded
}
