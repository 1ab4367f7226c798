// Reports an unfinished cluster recovery, and what it has found that its survivor had missed.
import type { ClusterState } from '../../data/state.ts'
import { type NewerPeer, reviewView } from '../membership/recovery-review.ts'
import type { Finding } from './status.ts'

const finish = 'shoal cluster finish-recovery'

/** Returns the findings of a recovered cluster, until the operator finishes the recovery. */
export function recoveryFindings(state: ClusterState): Finding[] {
  const { is_open, newer, held, withheld, unknown } = reviewView(state)
  if (!is_open) return []
  const findings = newer.map(newerStateFinding)
  const keep = `bring back every peer that you can; to continue with what is known: ${finish}`
  if (held.length > 0) {
    const message = `the recovered state has missed changes of these volumes, which are not served: ${held.join(', ')}`
    findings.push({ health: 'error', code: 'volumes_held', message, next: keep })
  }
  if (withheld.length > 0) {
    const message = `these disks returned with newer data than the cluster continued from, and stay closed: ${withheld.join(', ')}`
    findings.push({ health: 'warn', code: 'disks_withheld', message, next: keep })
  }
  const kept =
    unknown.length > 0 ? `, and the data of ${unknown.length} unknown volumes is kept` : ''
  const message = `the cluster recovery is not finished: layers are not merged, moved replicas and deleted volumes are not freed${kept}`
  const next = `when no further peer will return: ${finish}`
  return [...findings, { health: 'warn', code: 'recovery_unfinished', message, next }]
}

function newerStateFinding({ peer, volumes, stale_groups }: NewerPeer): Finding {
  const differences = [
    ...(volumes.length > 0 ? [`changes of ${volumes.join(', ')}`] : []),
    ...(stale_groups > 0 ? [`newer replicas of ${stale_groups} placement groups`] : []),
  ]
  const detail = differences.length > 0 ? `, with ${differences.join(' and ')}` : ''
  return {
    health: 'error',
    code: 'newer_state',
    message: `${peer} has a newer state than the one that the cluster was recovered from${detail}`,
    next:
      `to adopt it, and discard what was done since the recovery, run on ${peer}: shoal cluster ` +
      `recover; to discard it: ${finish}`,
  }
}

/** The only finding on a peer that does not follow the recovery. Its state is that of the old cluster. */
export const ownNewerStateFinding: Finding = {
  health: 'error',
  code: 'newer_state',
  message:
    'the cluster was recovered from an older state than this peer has; this peer serves nothing, ' +
    'and leaves its disks unchanged',
  next:
    'to adopt this state, and discard what was done since the recovery: shoal cluster recover; to ' +
    `discard it, run on a peer of the recovered cluster: ${finish}`,
}
