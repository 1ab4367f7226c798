// Reports data that has no redundancy by design. `clusterStatus` collects the findings.
import { type ClusterState, type PolicyRecord, width } from '../../../data/state.ts'
import { volumesOf, volumesText } from '../views.ts'
import type { Finding } from './status.ts'

/** Returns a notice for each policy whose volumes have a single replica. */
export function singleReplicaFindings(state: ClusterState): Finding[] {
  return state.policies
    .filter(policy => width(policy) === 1 && volumesOf(state, policy.id).length > 0)
    .map(policy => ({
      health: 'ok',
      code: 'single_replica',
      message: `${volumesText(state, policy)}: there is only one replica, so the loss of a disk loses data`,
      next: adviceFor(state, policy),
    }))
}

function adviceFor(state: ClusterState, { id, name }: PolicyRecord): string {
  const disks = state.disks.filter(disk => disk.state !== 'out')
  const raise = `shoal policy set ${name} --replicas 2`
  if (new Set(disks.map(disk => disk.peer)).size > 1) return `to keep two: ${raise}`
  if (disks.length > 1) return `to keep two, on different disks: ${raise} --domain disk`
  const addDisk = 'add a second disk, or a peer with disks'
  return id === state.automatic_policy
    ? addDisk
    : `${addDisk}, and then raise --replicas of the policy`
}
