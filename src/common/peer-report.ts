// What a peer reports about its own disks, paths and machine. Gossip carries it to the other peers as
// a part of the digest, and the status reads the local peer's report in the same form.
import type { CacheFailure } from './cache-failure.ts'
import type { DiskHealth } from './disk-health.ts'
import type { Fill } from './fill.ts'
import type { LoopFailure } from './loop.ts'
import type { MachineFinding } from './machine-finding.ts'
import type { FaultyPath } from './path-faults.ts'

/**
 * Whether a disk is full: `data` if it has no room for new data, `tables` if not even for metadata.
 */
export type Fullness = 'no' | 'data' | 'tables'

/** The status of one disk, as its peer reports it. */
export interface DiskReport {
  id: number
  /**
   * The present size of the disk in bytes. It exceeds the size in the cluster state if the disk was
   * enlarged and can be resized.
   */
  size_bytes: number
  used_bytes: number
  /**
   * The bytes that clients may still write. This and `size_bytes` are 0 if the store is not open.
   */
  free_bytes: number
  /** The store's state, such as `open` or `fenced`. */
  state: string
  /** Median latency of small writes in microseconds; 0 if unknown. */
  write_us: number
  full: Fullness
  /** Set while the cluster state is too large for the disk's backup of it. */
  backup_outgrown?: boolean
  /** Set while thick volumes have reserved more than is free. */
  overcommitted?: boolean
  /** The mean number of requests in the store over the last minutes, up to 255; absent for 0. */
  queue?: number
  /** Set while a replica on the disk has lost an index page. */
  index_damaged?: boolean
  /** Set if the store is fenced because its drive or its log device was removed. */
  drive_removed?: boolean
  /** Set until the store has verified its replicas against those of other disks after its start. */
  unverified?: boolean
}

/**
 * Progress of a running scrub: `done` bytes verified, of the `total` that the disk held at the
 * start.
 */
export interface ScrubReport {
  disk: number
  /**
   * Scrub request ID: 0 for a background scrub, else the ID of a cluster request or a local check.
   */
  order: number
  done: number
  total: number
  /** Estimated seconds left; null until there is an estimate. */
  eta_s: number | null
}

/**
 * What one peer reports about its disks and its machine, from which the cluster's status is built.
 */
export interface PeerReport {
  disks: DiskReport[]
  /** The scrubs in progress. */
  scrubs: ScrubReport[]
  /** The SMART data by disk ID; absent if no disk has any. */
  health?: [number, DiskHealth][]
  /** The background tasks that are failing; absent if there is none. */
  failures?: LoopFailure[]
  /** The faulty network paths that start at the peer; absent if there is none. */
  path_faults?: FaultyPath[]
  /** Set if an error has disabled the peer's read cache. */
  cache_failure?: CacheFailure
  /** What the peer has found on its machine; absent if there is nothing. */
  findings?: MachineFinding[]
  /** The fill of the file systems that the peer has mounted, by volume ID; absent if there is none. */
  fills?: [number, Fill][]
}
