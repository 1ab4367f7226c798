// Counts the replicas on each disk from the PG tables. The disk and peer views use the counts to
// show what a removal would affect.
import type { ClusterState } from './state.ts'

/** The replicas that one disk holds. */
export interface ReplicaCounts {
  /** Number of PGs that have the disk as a member. */
  pgs: number
  /** Number of PGs whose only in-sync replica is on the disk. */
  soleReplicas: number
}

/** Scans all PG tables once and returns a lookup by disk ID. An unknown disk has zero counts. */
export function countReplicas(state: ClusterState): (disk: number) => ReplicaCounts {
  const held = new Map<number, ReplicaCounts>()
  const countsOf = (disk: number): ReplicaCounts => {
    const counts = held.get(disk) ?? { pgs: 0, soleReplicas: 0 }
    held.set(disk, counts)
    return counts
  }
  for (const { pgs } of state.policies) {
    for (const { members, in_sync } of pgs) {
      for (const disk of members) countsOf(disk).pgs++
      if (in_sync.length === 1) countsOf(in_sync[0]!).soleReplicas++
    }
  }
  return disk => held.get(disk) ?? { pgs: 0, soleReplicas: 0 }
}
