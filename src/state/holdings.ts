// Counts the replicas on each disk from the PG tables. The disk and peer views use the counts to
// show what a removal would affect.

import { countInSync, countPositions } from '../common/shards.ts'
import { type ClusterState, dataShards } from '../data/state.ts'

/** The replicas that one disk holds. */
export interface ReplicaCounts {
  /** Number of PGs that have the disk as a member. */
  pgs: number
  /** Number of PGs whose other in-sync members would not suffice for reads. */
  soleReplicas: number
  /** Number of PGs in which the disk is a member, but not in sync. */
  outOfSync: number
}

/** Scans all PG tables once and returns a lookup by disk ID. An unknown disk has zero counts. */
export function countReplicas(state: ClusterState): (disk: number) => ReplicaCounts {
  const held = new Map<number, ReplicaCounts>()
  const countsOf = (disk: number): ReplicaCounts => {
    const counts = held.get(disk) ?? { pgs: 0, soleReplicas: 0, outOfSync: 0 }
    held.set(disk, counts)
    return counts
  }
  for (const policy of state.policies) {
    for (const pg of policy.pgs) {
      for (const disk of pg.members) countsOf(disk).pgs++
      for (const { disk } of pg.out) countsOf(disk).outOfSync++
      if (countInSync(pg) > dataShards(policy)) continue
      for (const disk of pg.in_sync) {
        const others = pg.in_sync.filter(one => one !== disk)
        if (countPositions(pg, others) < dataShards(policy)) countsOf(disk).soleReplicas++
      }
    }
  }
  return disk => held.get(disk) ?? { pgs: 0, soleReplicas: 0, outOfSync: 0 }
}

/** Describes the PGs that a removal would make unreadable. `lost_coded` of them have shards. */
export function describeLoss({ lost, lost_coded }: { lost: number; lost_coded: number }): string {
  const replicated = `${lost - lost_coded} placement groups have no other in-sync replica`
  const coded = `${lost_coded} placement groups have too few other in-sync shards to be decoded`
  return [...(lost > lost_coded ? [replicated] : []), ...(lost_coded > 0 ? [coded] : [])].join('; ')
}
