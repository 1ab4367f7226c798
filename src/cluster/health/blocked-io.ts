// Whose silence stops I/O. A copy that counts as in sync has to take part in every write, and in the
// confirmation of reads without a lease; that it does not count any more is for the voters to decide.
import type { ClusterState, PeerRecord, PolicyRecord } from '../../data/state.ts'
import { type PolicyState, type PresenceOf, policyState, volumesOf, volumesText } from '../views.ts'
import type { Finding } from './status.ts'

/** Names of the peers that copies of the policy wait for; empty while there is somebody to decide. */
export function blockingPeers(
  state: ClusterState,
  policy: PolicyRecord,
  presenceOf: PresenceOf,
): string[] {
  // Who was removed only knows how it was.
  if (state.reachable || state.removed) return []
  const counted = new Set(policy.pgs.flatMap(pg => pg.in_sync))
  const holders = new Set(state.disks.filter(disk => counted.has(disk.id)).map(disk => disk.peer))
  return state.peers
    .filter(peer => holders.has(peer.id) && isAway(peer, presenceOf(peer.id)))
    .map(peer => peer.name)
    .sort()
}

/** How the volumes of a policy are: `found` is what the cluster state says, which nobody may correct. */
export function effectivePolicyState(
  state: ClusterState,
  policy: PolicyRecord,
  presenceOf: PresenceOf,
  found: PolicyState = policyState(state, policy),
): PolicyState {
  return blockingPeers(state, policy, presenceOf).length > 0 ? 'blocked' : found
}

/** One that is known to have gone may be back, and nobody there to decide so. */
function isAway(peer: PeerRecord, presence: ReturnType<PresenceOf>): boolean {
  if (presence === 'down' || presence === 'suspect') return true
  return peer.state === 'down' && presence !== 'up'
}

/** Whether copies of any volume are waited for. */
export function isIoBlocked(state: ClusterState, presenceOf: PresenceOf): boolean {
  return blockedIoFindings(state, presenceOf).length > 0
}

export function blockedIoFindings(state: ClusterState, presenceOf: PresenceOf): Finding[] {
  return state.policies.flatMap(policy => {
    const names = blockingPeers(state, policy, presenceOf).join(', ')
    if (names === '' || volumesOf(state, policy.id).length === 0) return []
    return [
      {
        health: 'error' as const,
        code: 'io_waits',
        message:
          `${volumesText(state, policy)}: reads and writes wait for ${names}: copies there ` +
          'count, and too few voters are left to decide that they do not',
        next: `start shoal on ${names}`,
      },
    ]
  })
}
