// Lookups about the tie-breaker of two voters (docs/internals/tie-breaker.md), and the documents in which
// each voter records whether it can use it, and whether the other has continued alone too.
import { Collection } from '../../data/documents.ts'
import {
  type ClusterState,
  type PeerRecord,
  type PolicyRecord,
  peerName,
  type TieBreakerRecord,
} from '../../data/state.ts'
import { urlOf } from '../sites.ts'

/** A tie-breaker that is a bucket or a directory. */
export type Storage = Extract<TieBreakerRecord, { type: 'storage' }>

/** The result of a voter's latest check of the storage `id`. */
export interface TieBreakerCheck {
  id: string
  error: string | null
  /**
   * Set if two racing writers have both succeeded at this storage. No voter uses it until the
   * tie-breaker is set again.
   */
  is_unsafe?: true
}

/** The result of each voter's latest check of the tie-breaker, by peer ID. */
export const tieBreakerChecks = new Collection<TieBreakerCheck>('tie-breaker-check')

/** The IDs of the peers that were seen to lead alone while this side did too. */
export const divergedPeers = new Collection<true>('diverged-peer')

/**
 * Returns whether `peer` has continued alone in a split, and so has a history of its own. One that
 * holds a lease again has followed a recovery.
 */
export function hasDiverged(state: ClusterState, peer: number): boolean {
  if (state.other_only_voter === peer) return true
  const isDown = state.peers.some(one => one.id === peer && one.state === 'down')
  return isDown && divergedPeers.get(state, `${peer}`) !== undefined
}

/** The outcome of this peer's latest claim: the winner's ID, or why there is none. */
export type ClaimOutcome = { generation: number } & ({ winner: number } | { error: string })

/**
 * A voter that would be unable to claim a tie-break. `error` is null until its first check has
 * ended.
 */
export interface UnableVoter {
  name: string
  error: string | null
}

/** Returns the tie-breaker if it is a bucket or a directory. */
export function storageOf({ tie_break }: ClusterState): Storage | undefined {
  return tie_break?.breaker.type === 'storage' ? tie_break.breaker : undefined
}

/** Whether the cluster has two voters and a tie-breaker. */
export function isPair(state: ClusterState): boolean {
  return Boolean(state.tie_break) && state.voters.length === 2
}

/** Returns whether `peer` is the voter that may continue alone without winning a tie-break. */
export function isHolder({ tie_break }: ClusterState, peer: number | null): boolean {
  return peer !== null && tie_break?.generation.holder === peer
}

/** Returns the peers other than `self` that are not restricted clients. */
export function otherMembers(state: ClusterState, self: number | null): PeerRecord[] {
  return state.peers.filter(peer => peer.id !== self && !peer.client)
}

/** Returns `claim` if it still decides whether this peer continues. */
export function pendingClaim(
  state: ClusterState,
  claim: ClaimOutcome | undefined,
): ClaimOutcome | undefined {
  if (!claim || !state.tie_break || state.voters.length > 2 || state.reachable) return undefined
  return claim.generation < state.tie_break.generation.number ? undefined : claim
}

/** Returns the voters of a pair that have not shown that they can use its storage. */
export function unableVoters(state: ClusterState): UnableVoter[] {
  const storage = storageOf(state)
  if (!storage || !isPair(state)) return []
  return state.voters.flatMap(id => {
    const check = tieBreakerChecks.get(state, `${id}`)
    const error = check?.id === storage.id ? check.error : undefined
    return error === null ? [] : [{ name: peerName(state, id), error: error ?? null }]
  })
}

/** Whether either of two voters would continue by itself if the other failed now. */
export function canEitherContinue(state: ClusterState): boolean {
  const isOpen = state.tie_break?.generation.is_open === true
  return isOpen && storageOf(state) !== undefined && unableVoters(state).length === 0
}

/** Returns the policies that have too few replicas for a write on one of two voters that continues alone. */
export function policiesBlockedAlone(state: ClusterState): PolicyRecord[] {
  if (state.voters.length !== 2) return []
  const peerOf = new Map(state.disks.map(disk => [disk.id, disk.peer]))
  const blocksWithout = (policy: PolicyRecord, voter: number) =>
    policy.pgs.some(
      pg => pg.members.filter(disk => peerOf.get(disk) !== voter).length < policy.min_in_sync,
    )
  return state.policies.filter(policy => state.voters.some(id => blocksWithout(policy, id)))
}

/** Returns the address of the tie-breaker as the operator gives it: a URL, `operator` or `none`. */
export function tieBreakerName(state: ClusterState): string {
  const storage = storageOf(state)
  return storage ? urlOf(storage.place) : state.tie_break ? 'operator' : 'none'
}
