// Health findings about data that does not fit: movement that has stopped at its threshold, and a
// rebuild that would stop there if a peer were lost.

import { type Finding, firstOfEachCode } from '../../../common/finding.ts'
import { formatSize } from '../../../common/units.ts'
import { type ClusterState, isActive } from '../../../data/state.ts'
import { volumeWithId } from '../../../state/lookups.ts'
import { recycledVolumes } from '../../../state/volume-subsets.ts'
import type { HealthContext, HealthSource } from '../health-source.ts'
import { allSweeps } from '../sweeps.ts'
import type { PolicyCapacity } from './capacity-view.ts'
import { movementFullRatio } from './disk-space.ts'
import { describeExcess, spaceReportOf } from './space-limits.ts'

/** The health check that reports a lack of space in the cluster. */
export const capacityHealth: HealthSource = ({ state, movement, capacity }) => [
  ...noSpaceFindings(movement),
  ...stalledSweepFindings(state),
  ...snapshotSpaceFindings(state),
  ...peerLossFindings(capacity.policies),
]

/** The next step whenever data does not fit. */
export const makeRoomAdvice =
  'add disks, or delete or discard unneeded data; to see what limits the space: shoal df'

/** Reports a rebuild or rebalance that has stopped for lack of space. A drain is part of either. */
export function noSpaceFindings(movement: HealthContext['movement']): Finding[] {
  return movement
    .filter(task => task.state === 'no_space' && !['drain', 'replace'].includes(task.kind))
    .map(task => ({
      health: 'warn' as const,
      code: 'movement_no_space',
      message: `the ${task.kind} cannot finish: ${task.message}`,
      next: makeRoomAdvice,
    }))
}

/** Reports a conversion, its reversal, a flatten or a merge that has stopped for lack of space. */
function stalledSweepFindings(state: ClusterState): Finding[] {
  const stalled = allSweeps(state).filter(
    ({ status }) => !status.is_paused && status.progress.stall === 'no_space',
  )
  return firstOfEachCode(
    stalled.map(({ id }) => ({
      health: 'warn',
      code: 'movement_no_space',
      message: `the task ${id} cannot finish, because its disks are too full`,
      next: makeRoomAdvice,
    })),
  )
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

/** Reports the volumes whose snapshots hold too much, as the leader has measured them. */
export function snapshotSpaceFindings(state: ClusterState): Finding[] {
  return spaceReportOf(state).exceeded.flatMap((excess): Finding[] => {
    const volume = volumeWithId(state, excess.volume)
    if (!volume || !isActive(volume)) return []
    const { message, next } = describeExcess(volume.name, excess)
    const effect = excess.stops_schedules
      ? 'it gets no new snapshots'
      : 'the next scheduled one replaces them'
    return [
      { health: 'warn', code: 'snapshot_space_exceeded', message: `${message}: ${effect}`, next },
    ]
  })
}

/** Returns the end of a message that names the largest users of a full pool, if the leader knows them. */
export function largestUsersText(state: ClusterState): string {
  const users = spaceReportOf(state).largest.flatMap(({ volume: id, used, snapshots }) => {
    const volume = volumeWithId(state, id)
    const part = snapshots > 0 ? `, ${formatSize(snapshots)} of it in snapshots` : ''
    return volume ? [`${volume.name} (${formatSize(used)}${part})`] : []
  })
  return users.length > 0 ? `; the largest volumes are ${users.join(', ')}` : ''
}

/** The findings that purging deleted volumes can resolve. */
const spaceCodes: ReadonlySet<string> = new Set([
  'disk_nearly_full',
  'disk_full',
  'reservation_unmet',
  'movement_no_space',
  'no_rebuild_headroom',
  'writes_waiting',
])

/** Points the findings about space to the recycle bin, which the cluster never empties early. */
export function withRecycleBinAdvice(state: ClusterState, findings: Finding[]): Finding[] {
  const count = recycledVolumes(state).length
  if (count === 0) return findings
  const advice =
    `the recycle bin holds ${count} deleted volume${count === 1 ? '' : 's'}: ` +
    'shoal volume list --deleted; to free that space: shoal volume purge NAME'
  return findings.map(one => {
    if (!spaceCodes.has(one.code)) return one
    const next = `${advice}; otherwise ${one.next}`
    return one.brief ? { ...one, next, brief: { ...one.brief, next } } : { ...one, next }
  })
}
