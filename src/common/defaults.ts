// The defaults that the command line and the REST API share. Flags and request schemas both refer to
// this table, so that an omitted flag and an omitted field mean the same.

/** Sizes and durations are written as on the command line; `blockSize` is in bytes. */
export const defaults = {
  clusterName: 'shoal',
  tokenLifetime: '1h',
  apiToken: { lifetime: '30d', lifetimeMax: '3650d' },
  apiPort: 8440,
  maintenance: '30m',
  policyName: 'default',
  copies: 3,
  failureDomain: 'peer',
  blockSize: 512,
  /** The share of a busy disk that a volume gets. The store's scheduler has the same value. */
  weight: 100,
  via: 'auto',
  queues: 0,
  bench: { rw: 'randread', blockSize: '4KiB', depth: 1, runtime: '10s' },
} as const

/** Returns the default `min_in_sync` of a policy: writes continue with one replica missing. */
export function defaultMinInSync(copies: number): number {
  return Math.max(1, copies - 1)
}

/**
 * Returns the default `min_in_sync` of an erasure-coded policy. Every write gets a spare shard,
 * unless that would block writes at the first failure.
 */
export function defaultMinShards(code: { data: number; parity: number }): number {
  return code.parity === 1 ? code.data : code.data + 1
}

/** The label that distinguishes the floating addresses of shares from a machine's own (ip-address(8)). */
export const floatingAddressLabel = 'shoal-share'
