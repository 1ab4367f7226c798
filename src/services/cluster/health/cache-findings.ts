// Reports the read caches that an error has disabled. Each peer knows its own, and receives those of the
// others by gossip.
import type { CacheFailure } from '../../../common/cache-failure.ts'
import type { ClusterState } from '../../../data/state.ts'
import type { PresenceOf } from '../views.ts'
import type { Finding } from './status.ts'

/** The failed caches by peer ID. */
export type CacheFailures = ReadonlyMap<number | null, CacheFailure | undefined>

/** Returns one finding for each failed cache. The last report of a peer that is down is obsolete. */
export function cacheFindings(
  state: ClusterState,
  failures: CacheFailures | undefined,
  presenceOf: PresenceOf,
): Finding[] {
  return state.peers.flatMap(({ id, name }) => {
    const failure = failures?.get(id)
    if (!failure || presenceOf(id) === 'down') return []
    return {
      health: 'warn' as const,
      code: 'cache_failed',
      message: `the read cache ${failure.path} on ${name} is disabled: ${failure.reason}`,
      next: `no data is lost; on ${name}, replace it: shoal cache add DEV; or do without: shoal cache remove`,
    }
  })
}
