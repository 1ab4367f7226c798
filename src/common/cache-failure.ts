// The failure of a peer's read cache, as gossip carries it and the status reports it.

/** A read cache that an error has disabled. */
export interface CacheFailure {
  path: string
  reason: string
}

/** Returns the failure of a cache as the data process describes it, or undefined if there is none. */
export function cacheFailureOf(
  cache: { path: string; reason: string | null } | null,
): CacheFailure | undefined {
  return cache?.reason ? { path: cache.path, reason: cache.reason } : undefined
}
