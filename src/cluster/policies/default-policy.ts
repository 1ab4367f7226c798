// Chooses the redundancy of the policy that a cluster creates for itself. It has one replica per
// peer with disks, up to three, and gains replicas as peers are added. It never loses any, and the
// adjustments end once the operator chooses a redundancy.
import { defaultMinInSync, defaults } from '../../common/defaults.ts'
import type { Command } from '../../data/command.ts'
import { type ClusterState, width } from '../../data/state.ts'
import { adjustedMinInSync } from './min-in-sync.ts'

/** Returns the number of replicas that the disks in service allow; 0 if there are none. */
export function feasibleCopies(state: ClusterState): number {
  const usable = state.disks.filter(disk => disk.state === 'in' && disk.weight > 0)
  const hosts = new Set(usable.map(disk => disk.peer))
  const peers = state.peers.filter(peer => peer.state === 'in' && hosts.has(peer.id))
  return Math.min(defaults.copies, peers.length)
}

/**
 * Returns the commands for the next step of the automatic policy: more replicas, or a higher
 * `min_in_sync` once the new replicas are in sync. Neither step blocks writes.
 */
export function planAutomaticPolicy(state: ClusterState): Command[] {
  const policy = state.policies.find(one => one.id === state.automatic_policy)
  if (!policy) return []
  const copies = Math.max(width(policy), feasibleCopies(state))
  const isComplete = policy.pgs.every(pg => pg.in_sync.length >= copies)
  const min_in_sync = isComplete
    ? defaultMinInSync(copies)
    : adjustedMinInSync(state, policy, copies).min_in_sync
  if (copies === width(policy) && min_in_sync <= policy.min_in_sync) return []
  const redundancy = { replicas: { copies } }
  const unchanged = { failure_domain: null, class: null, rules: null }
  return [
    { type: 'set_policy_placement', policy: policy.id, redundancy, min_in_sync, ...unchanged },
    {
      type: 'record_event',
      severity: 'info',
      code: 'policy_adjusted',
      message: `policy ${policy.name} now keeps ${copies} replicas and needs ${min_in_sync} in sync, because peers were added`,
      subject: `policy ${policy.name}`,
    },
  ]
}
