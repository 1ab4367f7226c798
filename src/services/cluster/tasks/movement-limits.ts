// The concurrency limits of data movement that are in force. The reconciler applies them, and the API
// reports them.
import type { ClusterState, MovementRecord } from '../../../data/state.ts'

/** The total with which every cluster starts (`Movement::default`). */
const initialTotal = 64

/** Returns the limits. As long as the total has its initial value, it allows one copy per disk. */
export function movementLimits({ movement, disks }: ClusterState): MovementRecord {
  if (movement.total !== initialTotal) return movement
  return { ...movement, total: Math.max(initialTotal, disks.length) }
}
