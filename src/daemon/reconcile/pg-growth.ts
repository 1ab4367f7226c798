// A policy whose cluster has grown gets more placement groups, so that every disk goes on having about
// as many as it should. They are empty: nothing moves, and volumes that are there keep to theirs.
import { allowedPgCount, isFullyPlaced } from '../../cluster/policies/pg-count.ts'
import type { Command } from '../../data/command.ts'
import type { ClusterState, PolicyRecord } from '../../data/state.ts'

/**
 * One policy at a time, when all of it is in place and in sync. A COUNT NEVER SHRINKS, so that a disk that
 * comes and goes makes no more than one step.
 */
export function planGrowth(state: ClusterState): Command[] {
  for (const policy of state.policies) {
    if (!policy.follows_disks || !isFullyPlaced(policy)) continue
    const wanted = allowedPgCount(state, policy, policy.pg_count)
    if (wanted >= 2 * policy.pg_count) return grow(policy, wanted)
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
      message: `policy ${name} has ${wanted} placement groups instead of ${pg_count}: more disks`,
      subject: `policy ${name}`,
    },
  ]
}
