// The health of what I/O depends on: the voters, the peers, and enough replicas of every policy.

import type { Address } from '../../../data/state.ts'
import { type ClaimOutcome, pendingClaim } from '../../../state/documents/tie-break.ts'
import { blockedIoFindings } from '../blocked-io.ts'
import type { HealthSource } from '../health-source.ts'
import { withReturnedPeers } from '../liveness.ts'
import { cutOffFindings, exclusionFindings } from './cut-off-peers.ts'
import {
  peerFindings,
  silentPeerFindings,
  strandedFindings,
  zoneFindings,
} from './peer-findings.ts'
import { flapBackoffs, flappingFindings } from './resync-backoff.ts'
import { type SideWrites, withFailedClaim, withSideWrites } from './tie-break-findings.ts'
import { voterFindings } from './voter-findings.ts'

/** The facts about the local peer that the health findings about consensus need. */
export interface VoterFacts {
  /** The current addresses of this peer, unless they cannot be determined. */
  addresses: readonly Address[] | undefined
  /** The outcome of its latest claim at the tie-breaker. */
  claim: ClaimOutcome | undefined
  /** What this peer's side of a split cluster has written since the split. */
  sideWrites?: SideWrites | undefined
}

/** Returns the health check that reports problems of the voters and the leader. */
export function voterHealth({ addresses, claim, sideWrites }: VoterFacts): HealthSource {
  return context => {
    const { state, self, reports } = context
    const view = { ...context, hasLostLog: (peer: number) => reports.hasLostLog(peer) }
    return voterFindings(withReturnedPeers(state, context), self, view, addresses)
      .map(finding => withFailedClaim(state, finding, pendingClaim(state, claim)))
      .map(finding => withSideWrites(finding, sideWrites))
  }
}

/** The health check that reports peers which are down or cannot be reached. */
export const peerHealth: HealthSource = context => {
  const { state, presenceOf, isRunning } = context
  const current = withReturnedPeers(state, context)
  return [
    ...zoneFindings(current, context),
    ...peerFindings(current, context),
    ...strandedFindings(current, context),
    ...blockedIoFindings(state, presenceOf, isRunning),
    ...cutOffFindings(state),
    ...exclusionFindings(state),
    ...silentPeerFindings(context),
  ]
}

/**
 * Returns the health check that reports delayed resyncs. No delay is longer than `backoffMsMax`.
 */
export function resyncHealth(backoffMsMax: number): HealthSource {
  return ({ state, nowMs }) => flappingFindings(state, flapBackoffs(state, nowMs, backoffMsMax))
}
