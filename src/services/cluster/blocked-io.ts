// Finds the unreachable peers that block I/O while the cluster has no quorum. Every in-sync replica
// must take part in each write, and in confirming reads when there is no lease, and only the voters
// can evict one. The status, policy and volume views use this module.

import type { Finding } from '../../common/finding.ts'
import type { ClusterState, PeerRecord, PolicyRecord } from '../../data/state.ts'
import { disposablePolicies } from '../../state/documents/disposable.ts'
import { type Liveness, reachAdvice } from './liveness.ts'
import { type PolicyState, type PresenceOf, policyState, volumesOf, volumesText } from './views.ts'

/**
 * Returns the sorted names of the unreachable peers that hold in-sync replicas of `policy`. The
 * list is empty while a leader is reachable, because the leader evicts such replicas.
 */
export function blockingPeers(
  state: ClusterState,
  policy: PolicyRecord,
  presenceOf: PresenceOf,
): string[] {
  // A removed peer has only a stale state.
  if (state.reachable || state.removed) return []
  const inSync = new Set(policy.pgs.flatMap(pg => pg.in_sync))
  const holders = new Set(state.disks.filter(disk => inSync.has(disk.id)).map(disk => disk.peer))
  return state.peers
    .filter(peer => holders.has(peer.id) && isUnreachable(peer, presenceOf(peer.id)))
    .map(peer => peer.name)
    .sort()
}

/**
 * Returns the state of a policy's volumes. `found` is the state according to the cluster state,
 * which cannot be updated without a quorum; it is overridden by `blocked` if a peer blocks I/O.
 */
export function effectivePolicyState(
  state: ClusterState,
  policy: PolicyRecord,
  presenceOf: PresenceOf,
  found: PolicyState = policyState(state, policy),
): PolicyState {
  return blockingPeers(state, policy, presenceOf).length > 0 ? 'blocked' : found
}

/**
 * Returns whether this peer cannot reach `peer`. A peer that is marked down may have returned while
 * there is no leader to record that.
 */
function isUnreachable(peer: PeerRecord, presence: ReturnType<PresenceOf>): boolean {
  if (presence === 'down' || presence === 'suspect') return true
  return peer.state === 'down' && presence !== 'up'
}

/** Returns whether an unreachable peer blocks the I/O of any volume. */
export function isIoBlocked(state: ClusterState, presenceOf: PresenceOf): boolean {
  return blockedIoFindings(state, presenceOf).length > 0
}

/** Returns one `io_waits` error for each policy that has volumes and a blocking peer. */
export function blockedIoFindings(
  state: ClusterState,
  presenceOf: PresenceOf,
  isRunning: Liveness['isRunning'] = () => false,
): Finding[] {
  const disposable = disposablePolicies(state)
  return state.policies.flatMap(policy => {
    if (disposable.has(policy.id)) return []
    const blocking = blockingPeers(state, policy, presenceOf)
    const names = blocking.join(', ')
    if (names === '') return []
    // No client waits for a volume in the recycle bin.
    const usable = volumesOf(state, policy.id).filter(volume => !volume.recycled)
    if (usable.length === 0) return []
    return [
      {
        health: 'error' as const,
        code: 'io_waits',
        message:
          `${volumesText(state, policy, usable)}: reads and writes are blocked by ${names}: the replicas there ` +
          'are unreachable, and too few voters remain to evict them',
        next: reachAdvice(
          state.peers.filter(peer => blocking.includes(peer.name)),
          isRunning,
        ),
        about: ['leader' as const],
      },
    ]
  })
}
