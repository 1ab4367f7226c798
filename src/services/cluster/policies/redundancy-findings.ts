// Reports data that has no redundancy by design.

import { groupByDrive } from '../../../common/drive-labels.ts'
import type { Finding } from '../../../common/finding.ts'
import { partsOf } from '../../../common/media.ts'
import { type ClusterState, erasureCodeOf, type PolicyRecord, width } from '../../../data/state.ts'
import { disposablePolicies } from '../../../state/documents/disposable.ts'
import { classRuleOf } from '../../../state/documents/policy-classes.ts'
import { volumesOf, volumesText } from '../views.ts'

/** Returns a notice for each policy whose volumes have a single replica, unless they are disposable. */
export function singleReplicaFindings(state: ClusterState): Finding[] {
  const disposable = disposablePolicies(state)
  return state.policies
    .filter(policy => !disposable.has(policy.id))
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
  if (groupByDrive(disks).length > 1)
    return `to keep two, on different disks: ${raise} --domain disk`
  const addDisk = `add a second ${disks.length > 1 ? 'drive' : 'disk'}, or a peer with disks`
  return id === state.automatic_policy
    ? addDisk
    : `${addDisk}, and then raise --replicas of the policy`
}

/**
 * Returns the advice to lower the replicas of a policy of which only `places` fit, as an
 * alternative to adding disks. It is empty if that is not possible.
 */
export function shrinkAdvice(state: ClusterState, policy: PolicyRecord, places: number): string {
  if (erasureCodeOf(policy) !== null || places === 0) return ''
  const isHybrid = partsOf(classRuleOf(state, policy)).length > 1
  const flags = `--replicas ${places}${isHybrid ? ' --class CLASS' : ''}`
  return `; or, if the cluster is to stay smaller: shoal policy set ${policy.name} ${flags}`
}
