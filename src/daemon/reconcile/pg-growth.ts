// Splits the PGs of a policy as the cluster grows, to keep the number of PGs per disk near its
// target. The halves begin on their parent's disks, and the next plan moves some of them. `decide`
// calls this when there is nothing else to do.

import type { Command } from '../../data/command.ts'
import type { ClusterState, PolicyRecord } from '../../data/state.ts'
import { automaticPgCount, isFullyPlaced } from '../../services/cluster/policies/pg-count.ts'

/**
 * Returns the commands that grow at most one policy, which must be fully placed and in sync. PG
 * counts never shrink, so a disk that comes and goes causes at most one step.
 */
export function planGrowth(state: ClusterState, skipped?: ReadonlySet<number>): Command[] {
  for (const policy of state.policies) {
    if (skipped?.has(policy.id) || !isFullyPlaced(policy)) continue
    const wanted = automaticPgCount(state, policy)
    if (wanted > policy.pg_count) return grow(policy, wanted)
  }
  return []
}

function grow({ id, name, pg_count }: PolicyRecord, wanted: number): Command[] {
  return [
    { type: 'grow_policy', policy: id, expected: pg_count, pg_count: wanted },
    {
      type: 'record_event',
      severity: 'info',
      code: 'groups_grown',
      message: `policy ${name} grew from ${pg_count} to ${wanted} placement groups, to spread its data evenly over the disks`,
      subject: `policy ${name}`,
    },
  ]
}
