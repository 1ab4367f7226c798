// Health findings about policies whose replicas are missing, with the step that restores them.

import type { Finding, Subject } from '../../../common/finding.ts'
import { countPositions } from '../../../common/shards.ts'
import { downDisks, excludedDisks } from '../../../data/presence.ts'
import {
  type ClusterState,
  dataShards,
  memberNoun,
  type PeerRecord,
  type PolicyRecord,
  width,
} from '../../../data/state.ts'
import { disposablePolicies } from '../../../state/documents/disposable.ts'
import { activeCounts } from '../../../state/volume-subsets.ts'
import { blockingPeers } from '../blocked-io.ts'
import { makeRoomAdvice } from '../capacity/health.ts'
import type { HealthContext } from '../health-source.ts'
import { reachAdvice } from '../liveness.ts'
import { maxReplicasWithout } from '../placement-input.ts'
import { isUnusedAndGrowing } from '../policies/min-in-sync.ts'
import { shrinkAdvice } from '../policies/redundancy-findings.ts'
import { resumeRebuildAdvice } from '../tasks/health.ts'
import { rebuildId } from '../tasks/movement.ts'
import { type Availability, availabilityOf, policyState, volumesText } from '../views.ts'
import { lostWritesFinding } from './lost-writes.ts'
import { checkOwnNetwork } from './offline-advice.ts'
import { recoveringFinding } from './shard-findings.ts'
import { unverifiedFinding } from './unverified-replicas.ts'

/** Reports each policy that is degraded, blocked or without disks. */
export function policyFindings(view: HealthContext): Finding[] {
  const { state, presenceOf, movement } = view
  const away = downDisks(state)
  const lacksSpace = movement.some(task => task.id === rebuildId && task.state === 'no_space')
  const disposable = disposablePolicies(state)
  return state.policies.flatMap(policy => {
    const unverified = unverifiedFinding(view, policy)
    if (disposable.has(policy.id)) return disposableFindings(view, policy, unverified !== null)
    if (unverified) return [unverified]
    const availability = availabilityOf(policy, away)
    const advice = () => adviceFor(view, policy, lacksSpace)
    const about = (): Subject[] => [
      `policy ${policy.id}`,
      ...[...missingMembers(policy, away)].map(id => `disk ${id}` as const),
    ]
    const isBeingBuilt = isUnusedAndGrowing(state, policy, availability)
    if (availability.state === 'blocked' && !isBeingBuilt) {
      const lost = lostWritesFinding(state, policy)
      if (lost) return [lost]
      const recovering = recoveringFinding(state, policy, advice)
      if (recovering) return [recovering]
      // The `io_waits` finding covers this case, and adds that reads are blocked too.
      const isReported = blockingPeers(state, policy, presenceOf).length > 0
      if (isReported) return []
      return [{ ...blockedFinding(state, policy, availability, advice()), about: about() }]
    }
    if (availability.state === 'degraded' || isBeingBuilt) {
      return [{ ...degradedFinding(state, policy, availability, advice()), about: about() }]
    }
    if (availability.state === 'empty') return [emptyFinding(state, policy)]
    return []
  })
}

/** Returns a notice if the volumes of a disposable policy cannot be used. A lost replica needs none. */
function disposableFindings(
  view: HealthContext,
  policy: PolicyRecord,
  isUnverified: boolean,
): Finding[] {
  const { state } = view
  const isBlocked = isUnverified || ['blocked', 'empty'].includes(policyState(state, policy))
  if (!isBlocked || !activeCounts(state).has(policy.id)) return []
  return [
    {
      health: 'ok',
      code: 'disposable_blocked',
      message: `${volumesText(state, policy)}: I/O is blocked, because too few ${memberNoun(policy)}s of this disposable policy are available`,
      next: `${adviceFor(view, policy, false)}; or give their data up, and then reset the clones: shoal policy recover ${policy.name}`,
    },
  ]
}

function blockedFinding(
  state: ClusterState,
  policy: PolicyRecord,
  { unreadable }: Availability,
  advice: string,
): Finding {
  const lack =
    dataShards(policy) === 1
      ? 'no available replica'
      : `fewer than ${dataShards(policy)} available shards`
  const reads =
    unreadable === 0
      ? 'reads still work'
      : `reads are also blocked in ${unreadable} placement groups with ${lack}`
  return {
    health: 'error',
    code: 'writes_blocked',
    message:
      `${volumesText(state, policy)}: writes are blocked, fewer than ${policy.min_in_sync} ${memberNoun(policy)}s are ` +
      `available and in sync; ${reads}`,
    next:
      unreadable === 0
        ? advice
        : `${advice}; if the data is permanently lost: shoal policy recover ${policy.name}`,
  }
}

const waitForResync = 'wait for the resync to finish'

function degradedFinding(
  state: ClusterState,
  policy: PolicyRecord,
  { short, unprotected }: Availability,
  advice: string,
): Finding {
  const { pgs } = policy
  const isUnprotected = unprotected > 0 && dataShards(policy) > 1
  const risk = isUnprotected ? `; writes have no redundancy left in ${unprotected} of them` : ''
  const isJoining = pgs.some(pg => pg.joining !== null)
  return {
    health: 'warn',
    code: 'degraded',
    message:
      `${volumesText(state, policy)}: ${short} of ${pgs.length} placement groups have ` +
      `fewer than ${width(policy)} ${memberNoun(policy)}s available and in sync${risk}`,
    next: isJoining ? waitForResync : advice,
  }
}

function emptyFinding(state: ClusterState, policy: PolicyRecord): Finding {
  return {
    health: activeCounts(state).has(policy.id) ? 'error' : 'warn',
    code: 'no_placement',
    message: `policy ${policy.name} has no disks to place data on`,
    next: `add disks on at least ${width(policy)} peers: shoal disk add DEV`,
  }
}

/** Returns the IDs of the disks that are out of sync in some PG of the policy, or are among `away`. */
function missingMembers({ pgs }: PolicyRecord, away: ReadonlySet<number>): Set<number> {
  const missing = new Set<number>()
  for (const { members, in_sync } of pgs) {
    for (const disk of members) if (!in_sync.includes(disk) || away.has(disk)) missing.add(disk)
  }
  return missing
}

/**
 * Returns the step that restores the policy's missing replicas, as far as it can be determined.
 * `lacksSpace` means that the rebuild has stopped, so waiting would not help.
 */
function adviceFor(
  { state, self, isRunning }: HealthContext,
  policy: PolicyRecord,
  lacksSpace: boolean,
): string {
  const away = downDisks(state)
  const excluded = excludedDisks(state)
  const missing = missingMembers(policy, away)
  const peers = new Map<number | null, PeerRecord>()
  const down: number[] = []
  let isRebuilding = false
  for (const disk of state.disks) {
    const peer = state.peers.find(one => one.id === disk.peer)
    if (!missing.has(disk.id)) continue
    if (disk.state === 'out' || peer?.state === 'out') isRebuilding = true
    else if (peer && (peer.state !== 'in' || excluded.has(disk.id))) peers.set(peer.id, peer)
    else if (disk.state === 'down') down.push(disk.id)
  }
  const isSelfDown = peers.delete(self)
  const others = [...peers.values()]
  const areBack = peers.size + Number(isSelfDown) > 0 && others.every(peer => isRunning(peer.id))
  if (areBack && !state.reachable)
    return 'the replicas are resynced once this peer reaches a leader'
  // A peer that is excluded, but not down, holds a lease.
  const runs = (id: number) => isRunning(id) || peers.get(id)?.state === 'in'
  if (others.length > 0) return reachAdvice(others, runs)
  if (isSelfDown) return checkOwnNetwork
  if (down.length > 0) return `check the disks that are down: ${down.join(', ')}`
  if (lacksSpace) return makeRoomAdvice
  if (state.tasks.is_rebuild_paused) return resumeRebuildAdvice
  if (isRebuilding) return `wait for the ${memberNoun(policy)}s to be rebuilt on other disks`
  // Every PG has all its members, and none of them is down.
  if (policy.pgs.every(pg => countPositions(pg, pg.members) >= width(policy))) return waitForResync
  const places = maxReplicasWithout(state, away)(policy)
  if (places >= width(policy)) return `wait for the ${memberNoun(policy)}s to be created`
  return `add disks on more peers: shoal disk add DEV${shrinkAdvice(state, policy, places)}`
}
