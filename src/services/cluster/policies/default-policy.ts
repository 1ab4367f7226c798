// Chooses the redundancy of the policy that a cluster creates for itself. A single peer with several
// disks keeps two replicas on different disks. From two peers on, there is one replica per peer with
// disks, up to three. The policy loses one only by `undoGrowth`, and the adjustments end once the operator chooses a
// redundancy.
import { defaultMinInSync, defaults } from '../../../common/defaults.ts'
import type { Command } from '../../../data/command.ts'
import {
  type ClusterState,
  type DiskRecord,
  type PolicyRecord,
  redundancyText,
  width,
} from '../../../data/state.ts'
import { replacements } from '../../../state/documents/replacements.ts'
import { adjustedMinInSync } from './min-in-sync.ts'

/** The used and the free bytes of the disks that have reported them, by disk ID. */
type Spaces = ReadonlyMap<number, { used: number; free: number }>

/** A second replica is added only if the data then fills at most this part of the space. */
const mirroredFillMax = 0.75
/** Nor is it added if less than this part of the disks could be used, because one is much larger. */
const mirroredShareMin = 0.25

/** A peer that is being replaced does not count beside its successor. */
function usableDisks(state: ClusterState): DiskRecord[] {
  const peers = new Set(state.peers.filter(peer => peer.state === 'in').map(peer => peer.id))
  for (const { old, successor } of replacements.all(state).values())
    if (state.disks.some(disk => disk.peer === successor)) peers.delete(old)
  return state.disks.filter(disk => disk.state === 'in' && disk.weight > 0 && peers.has(disk.peer))
}

/** Returns the number of replicas that fit on different peers; 0 if no disk is in service. */
export function feasibleCopies(state: ClusterState): number {
  return Math.min(defaults.copies, new Set(usableDisks(state).map(disk => disk.peer)).size)
}

/** Returns the bytes that fit on disks of these sizes with two replicas on different disks. */
function mirroredBytes(sizes: readonly number[]): number {
  const total = sizes.reduce((sum, size) => sum + size, 0)
  return Math.min(total / 2, total - Math.max(0, ...sizes))
}

/** Returns whether all disks are in one peer, and can hold two replicas. */
function canMirrorDisks(state: ClusterState): boolean {
  const sizes = usableDisks(state).map(disk => disk.size_bytes)
  const total = sizes.reduce((sum, size) => sum + size, 0)
  const isOnePeer = new Set(state.disks.map(disk => disk.peer)).size === 1
  const isEven = sizes.length > 1 && mirroredBytes(sizes) >= mirroredShareMin * total
  return isOnePeer && isEven
}

/** Returns the redundancy of a new default policy. `copies` is 0 if no disk is in service. */
export function initialRedundancy(state: ClusterState) {
  if (canMirrorDisks(state)) return { copies: 2, failure_domain: 'disk' as const }
  return { copies: feasibleCopies(state), failure_domain: defaults.failureDomain }
}

function hasRoomToMirror(state: ClusterState, spaces: Spaces): boolean {
  const reported = usableDisks(state).map(disk => spaces.get(disk.id))
  if (!reported.every(one => one !== undefined)) return false
  const used = reported.reduce((sum, one) => sum + one.used, 0)
  return used <= mirroredFillMax * mirroredBytes(reported.map(one => one.used + one.free))
}

/** The cluster rejects a smaller failure domain for data that a lock protects. */
function hasLocks({ volumes, time_ms }: ClusterState): boolean {
  return volumes.some(({ tree }) =>
    tree.snapshots.some(one => (one.locked_until_ms ?? 0) > time_ms),
  )
}

function wantedRedundancy(state: ClusterState, policy: PolicyRecord, spaces: Spaces) {
  const copies = Math.max(width(policy), feasibleCopies(state))
  if (feasibleCopies(state) > 1) return { copies, failure_domain: defaults.failureDomain }
  const isMirrorDue =
    copies === 1 && canMirrorDisks(state) && hasRoomToMirror(state, spaces) && !hasLocks(state)
  return isMirrorDue ? initialRedundancy(state) : { copies, failure_domain: policy.failure_domain }
}

/**
 * Returns the command that takes back the replica which the automatic policy has gained from the disks of
 * the peer `successor`, when that turns out to replace the peer `old`. `effect` completes "This will ...".
 */
export function undoGrowth(state: ClusterState, old: number, successor: number) {
  const policy = state.policies.find(one => one.id === state.automatic_policy)
  // Peers that are down count too, because they may return.
  const disks = state.disks.filter(
    disk => disk.peer !== old && (disk.state !== 'out' || state.given_up.includes(disk.id)),
  )
  const owners = new Set(disks.map(disk => disk.peer))
  if (!policy || policy.failure_domain === 'disk' || !owners.has(successor)) return undefined
  if (width(policy) !== owners.size + 1) return undefined
  const { copies, failure_domain } =
    owners.size > 1
      ? { copies: owners.size, failure_domain: policy.failure_domain }
      : initialRedundancy({ ...state, disks })
  if (copies === 0) return undefined
  const min_in_sync = Math.min(policy.min_in_sync, defaultMinInSync(copies))
  const placement = { redundancy: { replicas: { copies } }, min_in_sync, failure_domain }
  const unchanged = { class: null, rules: null }
  const command: Command = {
    type: 'set_policy_placement',
    policy: policy.id,
    ...placement,
    ...unchanged,
  }
  const kept = `${redundancyText(placement)}, one per ${failure_domain}`
  return { command, effect: `reduce policy ${policy.name} to ${kept}` }
}

/**
 * Returns the commands for the next step of the automatic policy: more replicas, a larger failure
 * domain, or a higher `min_in_sync` once the new replicas are in sync. No step blocks writes.
 */
export function planAutomaticPolicy(state: ClusterState, spaces: Spaces = new Map()): Command[] {
  const policy = state.policies.find(one => one.id === state.automatic_policy)
  if (!policy) return []
  const { copies, failure_domain } = wantedRedundancy(state, policy, spaces)
  const isComplete = policy.pgs.every(pg => pg.in_sync.length >= copies)
  const min_in_sync = isComplete
    ? defaultMinInSync(copies)
    : adjustedMinInSync(state, policy, copies).min_in_sync
  const isSame = copies === width(policy) && failure_domain === policy.failure_domain
  if (isSame && min_in_sync <= policy.min_in_sync) return []
  const placement = { redundancy: { replicas: { copies } }, min_in_sync, failure_domain }
  return [
    { type: 'set_policy_placement', policy: policy.id, ...placement, class: null, rules: null },
    {
      type: 'record_event',
      severity: 'info',
      code: 'policy_adjusted',
      message: `policy ${policy.name} now keeps ${copies} replicas and needs ${min_in_sync} in sync, because ${failure_domain}s were added`,
      subject: `policy ${policy.name}`,
    },
  ]
}
