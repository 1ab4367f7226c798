// Health findings about this peer's own claim at the tie-breaker.

import type { Finding } from '../../common/finding.ts'
import { type ClusterState, peerName } from '../../data/state.ts'
import {
  type ClaimOutcome,
  isHolder,
  otherMembers,
  pendingClaim,
  storageOf,
  tieBreakerName,
} from '../../state/documents/tie-break.ts'

const vouchAdvice = 'unless this peer was restored from a snapshot: shoal cluster vouch'

/** Explains why this peer's claim has not made it the leader. */
export function claimFindings(
  state: ClusterState,
  self: number | null,
  last: ClaimOutcome | undefined,
): Finding[] {
  const claim = pendingClaim(state, last)
  if (!state.tie_break) return onlyVoterFindings(state, self)
  if (isHolder(state, self)) return holderFindings(state, self, claim)
  if (!claim) return []
  if ('error' in claim) {
    const message = `this peer cannot use the tie-breaker ${tieBreakerName(state)}, and continues only if it wins there: ${claim.error}`
    const next = 'free space in the tie-breaker or repair the access to it, or to the other voter'
    return [{ health: 'error', code: 'tie_breaker_failed', message, next }]
  }
  if (claim.winner === self) return [awaitsConsent(state, self)]
  const name = peerName(state, claim.winner)
  return [
    {
      health: 'error',
      code: 'tie_break_lost',
      message: `${name} has won the tie-break, and may have newer data than this peer`,
      next: `use ${name}; this peer rejoins when it reaches it; only if ${name} is permanently lost: shoal cluster recover --help`,
    },
  ]
}

/** A winner stays without a leader only if it has not reached the other voter since its start (rule T9). */
function awaitsConsent(state: ClusterState, self: number): Finding {
  const others = state.voters.filter(id => id !== self).map(id => peerName(state, id))
  return {
    health: 'error',
    code: 'tie_break_unconfirmed',
    message: `this peer has won the tie-break, but has not reached ${others.join(', ')} since its start, and cannot know that its data is current`,
    next: `start ${others.join(', ')}; or, ${vouchAdvice}`,
  }
}

/** Explains why the only voter of a cluster without a tie-breaker does not lead (rule T11). */
function onlyVoterFindings(state: ClusterState, self: number | null): Finding[] {
  const isOnlyVoter = state.voters.length === 1 && state.voters[0] === self
  if (!isOnlyVoter || state.reachable || state.lost_log || state.log_fault) return []
  const others = otherMembers(state, self)
    .filter(peer => state.disks.some(disk => disk.peer === peer.id))
    .map(peer => peer.name)
    .join(', ')
  if (others === '') return []
  return [
    {
      health: 'error',
      code: 'tie_break_unconfirmed',
      message: `this peer has restarted, and ${others} has not confirmed that its data is current`,
      next: `start ${others}; or, ${vouchAdvice}`,
    },
  ]
}

/** Explains why a peer that has started as the holder of a closed generation does not lead (rule T11). */
function holderFindings(
  state: ClusterState,
  self: number | null,
  claim: ClaimOutcome | undefined,
): Finding[] {
  const others = otherMembers(state, self)
    .map(peer => peer.name)
    .join(', ')
  if (state.reachable || state.lost_log || others === '') return []
  if (claim && 'winner' in claim) {
    if (claim.winner === self) return []
    return [
      {
        health: 'error',
        code: 'tie_break_lost',
        message: `this peer was restored to a time at which it ran alone, or was given up in a recovery, and ${others} may have newer data`,
        next: `start ${others}; this peer then catches up; only if that is impossible: shoal cluster recover --help`,
      },
    ]
  }
  // The storage usually answers at once.
  if (!claim && storageOf(state)) return []
  const cause = claim ? `; it cannot use the tie-breaker: ${claim.error}` : ''
  const repair = claim ? `repair the access to ${tieBreakerName(state)}, or ` : ''
  return [
    {
      health: 'error',
      code: 'tie_break_unconfirmed',
      message: `this peer has not reached ${others} since its start, and cannot know that its data is current${cause}`,
      next: `${repair}start ${others}; or, unless this peer was restored from a snapshot: shoal cluster continue-alone`,
    },
  ]
}
