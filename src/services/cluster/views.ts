// Builds the API's representation of peers and policies, and computes the availability of a
// policy's replicas. These are pure functions of the cluster state, shared by the services in this
// folder and by the volume views.

import type { Static, TObject } from 'typebox'
import { limitsInForce } from '../../common/io-limits.ts'
import { countUsable } from '../../common/shards.ts'
import { downDisks } from '../../data/presence.ts'
import {
  type ClusterState,
  dataShards,
  erasureCodeOf,
  isInMaintenance,
  type PeerRecord,
  type PolicyRecord,
  peerName,
  redundancyText,
  usesPolicy,
  type VolumeRecord,
  width,
} from '../../data/state.ts'
import { classRuleOf } from '../../state/documents/policy-classes.ts'
import { countReplicas, type ReplicaCounts } from '../../state/holdings.ts'
import { recommendedPgCount, selectorOf } from './policies/pg-count.ts'
import { policyStore } from './policies/settings.ts'
import { grantView } from './projects/grant-names.ts'
import type { PeerSchema, policyFields } from './schemas.ts'

/** A peer's liveness according to gossip. It is only a hint; the cluster state is authoritative. */
export type Presence = 'unknown' | 'up' | 'suspect' | 'down'
/** Returns the presence of a peer by ID, or undefined if gossip has no information. */
export type PresenceOf = (peer: number) => Presence | undefined
/** A peer's state as shown to the operator; see `displayState`. */
export type DisplayState = 'up' | 'suspect' | 'down' | 'draining' | 'out'

/** The output of `shoal peer show`. Times are ISO 8601 strings. */
export type PeerView = Static<typeof PeerSchema>

/** The output of `shoal policy show`. */
export type PolicyView = Static<TObject<typeof policyFields>>

/** Availability of a policy's volumes. `empty` means that no PG has members yet. */
export type PolicyState = 'ok' | 'degraded' | 'blocked' | 'empty'

/** Returns the worst of the states. A clone is only as available as each policy that it reads. */
export function worstState(states: readonly PolicyState[]): PolicyState {
  return (['empty', 'blocked', 'degraded'] as const).find(one => states.includes(one)) ?? 'ok'
}

/**
 * Combines a peer's committed state with its gossip presence. While there is a leader, a peer that
 * is `in` holds a lease, so it is `suspect` only once gossip has given it up, which the status reports
 * as `peer_silent`. Without a leader, the presence is the only source.
 */
export function displayState(
  state: ClusterState,
  peer: PeerRecord,
  presence: Presence | undefined,
): DisplayState {
  if (peer.state !== 'in') return peer.state
  if (state.reachable) return presence === 'down' ? 'suspect' : 'up'
  return presence === 'down' || presence === 'suspect' ? presence : 'up'
}

/**
 * Builds the view of one peer. Pass `held` to reuse one `holdings(state)` for many peers. `nowMs` is the
 * cluster time.
 */
export function peerView(
  state: ClusterState,
  peer: PeerRecord,
  presence: Presence | undefined,
  held: (disk: number) => ReplicaCounts = countReplicas(state),
  nowMs: number = state.time_ms,
): PeerView {
  const own = state.disks.filter(disk => disk.peer === peer.id)
  return {
    name: peer.name,
    id: peer.id,
    state: displayState(state, peer, presence),
    ...(peer.state === 'draining' && presence === 'down' && { is_unreachable: true }),
    addresses: peer.addresses.map(one => one.address),
    rack: peer.domains.rack,
    zone: peer.domains.zone,
    disks: own.length,
    groups: own.reduce((sum, disk) => sum + held(disk.id).pgs, 0),
    only_copies: own.reduce((sum, disk) => sum + held(disk.id).soleReplicas, 0),
    out_of_sync: own.reduce((sum, disk) => sum + held(disk.id).outOfSync, 0),
    is_client: peer.client,
    ...(peer.witness && { is_witness: true }),
    ...(peer.grants && { grants: peer.grants.flatMap(one => grantView(state, one) ?? []) }),
    is_voter: state.voters.includes(peer.id),
    is_leader: state.leader === peer.id,
    public_key: peer.public_key,
    joined_at: new Date(peer.joined_ms).toISOString(),
    maintenance_until: isInMaintenance(peer, nowMs)
      ? new Date(peer.maintenance_until_ms).toISOString()
      : null,
  }
}

/**
 * Builds the view of one policy. The last argument overrides the state derived from the PG table.
 */
export function policyView(
  state: ClusterState,
  policy: PolicyRecord,
  currentState: PolicyState = policyState(state, policy),
): PolicyView {
  const ec = erasureCodeOf(policy)
  const settings = policyStore.read(state, policy)
  return {
    name: policy.name,
    id: policy.id,
    copies: ec === null ? width(policy) : null,
    ec,
    redundancy: redundancyText(policy),
    width: width(policy),
    min_in_sync: policy.min_in_sync,
    failure_domain: policy.failure_domain,
    class: classRuleOf(state, policy),
    reads: policy.reads,
    max_per: policy.max_per,
    labels: policy.labels,
    localize: localizeText(state, policy.localize),
    pg_count: policy.pg_count,
    pg_count_wanted: recommendedPgCount(state, selectorOf(state, policy)),
    follows_disks: policy.follows_disks,
    follows_peers: policy.id === state.automatic_policy,
    deferred_min_in_sync: policy.deferred_min_in_sync ?? null,
    limits: limitsInForce(policy.limits),
    snapshot_space_max: settings.snapshot_space_max,
    overcommit_max: settings.overcommit_max,
    compresses: policy.compresses,
    caches: policy.caches,
    settings,
    blocks_per_extent: policy.blocks_per_extent,
    volumes: volumesOf(state, policy.id).filter(one => !one.recycled).length,
    state: currentState,
  }
}

function localizeText(state: ClusterState, localize: PolicyRecord['localize']): string | null {
  if (localize === null) return null
  if ('zone' in localize) return `zone:${localize.zone}`
  return `peer:${peerName(state, localize.peer)}`
}

/** Returns a phrase such as "3 volumes of policy NAME". Like the status, it counts recycled ones apart. */
export function volumesText(
  state: ClusterState,
  { id, name }: PolicyRecord,
  volumes = volumesOf(state, id),
): string {
  const count = volumes.filter(volume => !volume.recycled).length
  const recycled = volumes.length - count
  if (count === 0) return `policy ${name}${recycled > 0 ? ` (${recycled} in the recycle bin)` : ''}`
  const more = recycled > 0 ? ` and ${recycled} in the recycle bin` : ''
  return `${count} volume${count === 1 ? '' : 's'} of policy ${name}${more}`
}

/**
 * Returns the volumes of the policy with this ID, and those changing from or to it. It includes
 * those in the recycle bin, whose data needs the same care.
 */
export function volumesOf(state: ClusterState, policy: number): VolumeRecord[] {
  return state.volumes.filter(volume => usesPolicy(volume, policy) && volume.state === 'active')
}

/** Summarizes how many members of a policy's PGs are both in sync and available. */
export interface Availability {
  state: PolicyState
  /** Number of PGs with fewer such members than the policy requires. */
  short: number
  /** Number of PGs with too few for a read. */
  unreadable: number
  /** Number of PGs with just enough for a read, so that one more failure loses data. */
  unprotected: number
}

/** Returns the policy's state according to the cluster state alone; see `effectivePolicyState`. */
export function policyState(state: ClusterState, policy: PolicyRecord): PolicyState {
  return availabilityOf(policy, downDisks(state)).state
}

/**
 * Computes a policy's availability, given the IDs of the disks that are down.
 *
 * A failed replica stays in the in-sync set until its PG is next written, so the set alone
 * overstates availability. PGs that have no members yet are ignored.
 */
export function availabilityOf(policy: PolicyRecord, away: ReadonlySet<number>): Availability {
  const { pgs, min_in_sync } = policy
  const wanted = width(policy)
  const isAvailable = (disk: number) => !away.has(disk)
  let fewest = wanted
  let short = 0
  let unreadable = 0
  let unprotected = 0
  for (const pg of pgs) {
    const available = countUsable(pg, isAvailable)
    fewest = Math.min(fewest, available)
    if (available < wanted) short++
    if (available < dataShards(policy)) unreadable++
    if (available === dataShards(policy)) unprotected++
  }
  const degraded = short > 0 ? 'degraded' : 'ok'
  const found = fewest < min_in_sync ? 'blocked' : degraded
  return { state: pgs.length === 0 ? 'empty' : found, short, unreadable, unprotected }
}
