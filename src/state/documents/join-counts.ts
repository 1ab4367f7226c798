// Lets a join token admit several peers. The state machine admits one peer for each registration of a token,
// so the leader registers a used token again until its count is reached. A leader that fails to do so
// admits too few peers, and never too many.
import { Collection } from '../../data/documents.ts'
import type { ClusterState } from '../../data/state.ts'
import type { Write } from '../../data/transaction.ts'

/** The most peers that one token admits. */
export const joinCountMax = 1_000

interface JoinCount {
  count: number
  /** The IDs of the peers that have joined before the token's present registration. */
  admitted: number[]
}

/** The tokens for more than one peer, by hash. */
export const joinCounts = new Collection<JoinCount>('join-count')

type Token = ClusterState['tokens'][number]

/** Returns how many peers a token admits, and the IDs of those that have joined with it. */
export function usesOf(state: ClusterState, { hash, used_by }: Token): JoinCount {
  const { count = 1, admitted = [] } = joinCounts.get(state, hash) ?? {}
  // A peer that crashes while it joins uses the token again.
  return { count, admitted: [...new Set(used_by === null ? admitted : [...admitted, used_by])] }
}

/** Returns the writes that reopen one used token, or forget the count of one that is gone. */
export function nextJoinCountStep(state: ClusterState): Write[] {
  for (const hash of joinCounts.all(state).keys()) {
    const token = state.tokens.find(one => one.hash === hash)
    if (!token) return [joinCounts.write(state, hash, undefined)]
    const { used_by, ...registration } = token
    const uses = usesOf(state, token)
    const isOver = uses.admitted.length >= uses.count || token.expires_ms <= state.time_ms
    if (used_by === null || isOver) continue
    return [
      { type: 'revoke_token', hash },
      { type: 'create_token', ...registration },
      joinCounts.write(state, hash, uses),
    ]
  }
  return []
}
