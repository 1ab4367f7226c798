// The subsets and sums of the volumes that the status and the loops read after every change. Deltas keep
// them current, so their readers do not scan all volumes (docs/internals/cluster-state.md).
import {
  type ClusterState,
  isActive,
  isAttached,
  isRecycled,
  type RecycledVolume,
} from '../data/state.ts'
import { volumeSubset, volumeSums } from '../data/state-delta.ts'

/** Returns the volumes that are attached or exported. */
export const attachedVolumes = volumeSubset(isAttached)

/** Returns the volumes in the recycle bin. */
export const recycledVolumes = volumeSubset(isRecycled) as (
  state: ClusterState,
) => readonly RecycledVolume[]

/** Returns the volumes that have a snapshot, including deleted volumes. */
export const snapshottedVolumes = volumeSubset(one => one.tree.snapshots.length > 0)

/** Returns the number of clones by the ID of their parent volume, including deleted clones. */
export const cloneCounts = volumeSums(one => (one.parent ? [[one.parent.volume, 1]] : []))

/** Returns the number of active volumes by the ID of the policy that they write to. */
export const activeCounts = volumeSums(one => (isActive(one) ? [[one.policy, 1]] : []))

/** Returns the bytes of the active volumes by policy ID. One that changes its policy counts for both. */
export const activeBytes = volumeSums(one => {
  const policies = new Set(isActive(one) ? [one.policy, one.conversion?.policy ?? one.policy] : [])
  return [...policies].map(policy => [policy, one.size_bytes])
})

/** Returns the clones outside the recycle bin. */
export const activeClones = volumeSubset(one => isActive(one) && one.parent !== null)

/** Returns the clones that have an expiry. */
export const expiringClones = volumeSubset(one => isActive(one) && Boolean(one.expiry))

/** Returns the volumes that may read from another policy than their own. */
export const dependentVolumes = volumeSubset(one => Boolean(one.parent ?? one.conversion))
