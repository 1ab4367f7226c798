// Health findings about data that does not fit: movement that has stopped at its threshold, and a
// rebuild that would stop there if a peer were lost. `clusterStatus` collects them.
import { type ClusterState, isRecycled } from '../../data/state.ts'
import type { PolicyCapacity } from '../capacity/capacity-view.ts'
import { movementFullRatio } from '../capacity/disk-space.ts'
import type { TaskView } from '../tasks/task-view.ts'
import type { Finding } from './status.ts'

/** The next step whenever data does not fit. */
export const makeRoomAdvice =
  'add disks, or delete or discard unneeded data; to see what limits the space: shoal df'

/** Reports a rebuild or rebalance that has stopped for lack of space. A drain is part of either. */
export function noSpaceFindings(movement: readonly TaskView[]): Finding[] {
  return movement
    .filter(task => task.state === 'no_space' && task.kind !== 'drain')
    .map(task => ({
      health: 'warn' as const,
      code: `${task.kind}_no_space`,
      message: `the ${task.kind} cannot finish: ${task.message}`,
      next: makeRoomAdvice,
    }))
}

/**
 * Reports the policies that lack the space to repair the loss of a peer. A policy without a spare
 * failure domain is not reported: that is the normal state of three replicas on three peers.
 */
export function peerLossFindings(policies: readonly PolicyCapacity[]): Finding[] {
  return policies
    .filter(policy => policy.peer_loss.outcome === 'no_space')
    .map(({ name, peer_loss: { peer, disk } }) => ({
      health: 'warn' as const,
      code: 'no_rebuild_headroom',
      message:
        `policy ${name} could not be repaired if peer ${peer} were lost: the rebuild would fill ` +
        `disk ${disk} beyond ${100 * movementFullRatio} %`,
      next: makeRoomAdvice,
    }))
}

/** The findings that purging deleted volumes can resolve. */
const spaceCodes: ReadonlySet<string> = new Set([
  'disk_nearly_full',
  'disk_full',
  'reservation_unmet',
  'disk_tables_full',
  'rebuild_no_space',
  'rebalance_no_space',
  'no_rebuild_headroom',
])

/** Points the findings about space to the recycle bin, which the cluster never empties early. */
export function withRecycleBinAdvice(state: ClusterState, findings: Finding[]): Finding[] {
  const count = state.volumes.filter(isRecycled).length
  if (count === 0) return findings
  const advice =
    `the recycle bin holds ${count} deleted volume${count === 1 ? '' : 's'}: ` +
    'shoal volume list --deleted; to free that space: shoal volume purge NAME'
  return findings.map(one =>
    spaceCodes.has(one.code) ? { ...one, next: `${advice}; otherwise ${one.next}` } : one,
  )
}
