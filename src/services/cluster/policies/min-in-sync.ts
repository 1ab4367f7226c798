// Chooses and validates `min_in_sync`, the smallest in-sync set with which a policy's PGs accept
// writes.
import { defaultMinInSync } from '../../../common/defaults.ts'
import { ShoalError } from '../../../common/errors.ts'
import type { Command } from '../../../data/command.ts'
import { downDisks } from '../../../data/presence.ts'
import {
  type ClusterState,
  dataShards,
  erasureCodeOf,
  type PolicyRecord,
  type Redundancy,
  width,
} from '../../../data/state.ts'
import { maxReplicasWithout } from '../placement-input.ts'
import { type Availability, availabilityOf, volumesOf } from '../views.ts'

/**
 * Returns `minInSync`.
 * @throws ShoalError `bad_request` if it exceeds the width, or is too low for decoding.
 */
export function checkMinInSync(minInSync: number, redundancy: Redundancy): number {
  const policy = { redundancy }
  const lowest = dataShards(policy)
  const highest = width(policy)
  const ec = erasureCodeOf(policy)
  if (minInSync >= lowest && minInSync <= highest) return minInSync
  const scheme = ec === null ? `${highest} replicas` : `erasure code ${ec}`
  const message = `a policy with ${scheme} cannot require ${minInSync} in sync`
  throw new ShoalError('bad_request', message, {
    why: minInSync < lowest ? `its data cannot be decoded from fewer than ${lowest} shards` : null,
    next: `choose --min-in-sync between ${lowest} and ${highest}`,
  })
}

/** A policy's `min_in_sync`, and the higher value that it gets later, if any. */
export type MinInSync = Pick<PolicyRecord, 'min_in_sync' | 'deferred_min_in_sync'>

/**
 * Returns the minimum of `policy` when its number of replicas becomes `copies`, and its limits `maxPer`.
 *
 * More replicas raise it to the default of a new policy. If the policy has volumes, it rises only as
 * far as one in-sync replica stays spare, and the rest is deferred; otherwise a reboot would block writes
 * until the new replicas are built. Fewer replicas lower a default minimum to the new default, because writes
 * would otherwise block as soon as one peer fails.
 */
export function adjustedMinInSync(
  state: ClusterState,
  policy: PolicyRecord,
  copies: number,
  maxPer = policy.max_per,
): MinInSync {
  const usual = defaultMinInSync(copies, maxPer)
  const isDefault =
    erasureCodeOf(policy) === null &&
    policy.min_in_sync === defaultMinInSync(width(policy), policy.max_per)
  const current = Math.min(policy.min_in_sync, isDefault ? usual : copies)
  const isRaising = copies > width(policy) || policy.deferred_min_in_sync !== undefined
  const wanted = isRaising ? usual : current
  const min_in_sync = Math.max(current, highestWithSpare(state, policy, wanted, copies))
  return min_in_sync < wanted ? { min_in_sync, deferred_min_in_sync: wanted } : { min_in_sync }
}

/** Returns the commands that raise each deferred minimum as far as one replica stays spare. */
export function planMinInSync(state: ClusterState): Command[] {
  return state.policies.flatMap((policy): Command[] => {
    const wanted = Math.min(policy.deferred_min_in_sync ?? 0, width(policy))
    if (wanted <= policy.min_in_sync) return []
    const min_in_sync = highestWithSpare(state, policy, wanted)
    if (min_in_sync <= policy.min_in_sync) return []
    return [{ type: 'set_policy', policy: policy.id, name: null, min_in_sync, reads: null }]
  })
}

/**
 * Returns the highest minimum up to `wanted` with which writes survive one failure, or else the current one.
 * Until every PG has its `members`, they must also survive each loss of a peer or zone that they survive now.
 */
export function highestWithSpare(
  state: ClusterState,
  policy: PolicyRecord,
  wanted: number,
  members = width(policy),
): number {
  if (wanted <= policy.min_in_sync || volumesOf(state, policy.id).length === 0) return wanted
  const down = downDisks(state)
  const blocks = (min_in_sync: number, lost: readonly number[] = []) =>
    availabilityOf({ ...policy, min_in_sync }, new Set([...down, ...lost])).state === 'blocked'
  const isComplete = !blocks(members)
  const survived = isComplete
    ? []
    : failureDomains(state).filter(lost => !blocks(policy.min_in_sync, lost))
  const lowersMargin = (count: number) =>
    blocks(count + 1) || survived.some(lost => blocks(count, lost))
  let count = wanted
  while (count > policy.min_in_sync && lowersMargin(count)) count--
  return count
}

/**
 * Returns whether a policy without volumes is blocked only because it is gaining replicas, as after
 * a join. That blocks no client.
 */
export function isUnusedAndGrowing(
  state: ClusterState,
  policy: PolicyRecord,
  availability: Availability,
): boolean {
  if (availability.state !== 'blocked' || availability.unreadable > 0) return false
  return volumesOf(state, policy.id).length === 0 && downDisks(state).size === 0
}

/** Returns whether the writes of a policy's first volume would have to wait for its new replicas. */
export function isAwaitingReplicas(state: ClusterState, id: number): boolean {
  const policy = state.policies.find(one => one.id === id)
  const none = new Set<number>()
  if (!policy || !isUnusedAndGrowing(state, policy, availabilityOf(policy, none))) return false
  return maxReplicasWithout(state, none)(policy) >= policy.min_in_sync
}

/** Returns the IDs of the disks of each peer, and of each zone. */
function failureDomains({ peers, disks }: ClusterState): number[][] {
  const zones = new Map(peers.map(peer => [peer.id, peer.domains.zone]))
  const zoned = disks.filter(disk => zones.get(disk.peer))
  const groups = [
    ...Map.groupBy(disks, disk => disk.peer).values(),
    ...Map.groupBy(zoned, disk => zones.get(disk.peer)).values(),
  ]
  return groups.map(group => group.map(disk => disk.id))
}
