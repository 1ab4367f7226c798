// When each API token was last presented, as documents in the cluster state (docs/decisions/0068). Only a
// token that is in use causes a warning before it expires.
import { Collection } from '../../data/documents.ts'
import type { ApiTokenRecord, ClusterState } from '../../data/state.ts'

/** The cluster time of a recent use, by the name of the token. */
export const tokenUses = new Collection<{ used_ms: number }>('token-use')

/** Returns when a token was last used, to within a day; null if never. */
export function lastUseMs(
  state: ClusterState,
  { name, created_ms }: ApiTokenRecord,
): number | null {
  const usedMs = tokenUses.get(state, name)?.used_ms
  // An earlier time is that of a revoked token with the same name.
  return usedMs !== undefined && usedMs >= created_ms ? usedMs : null
}
