// The decoded form of gossip records. The daemon publishes and consumes these types; their encoding
// is specified in docs/internals/formats/gossip.md, section 2.
import type { CacheFailure } from '../../common/cache-failure.ts'
import type { DiskHealth } from '../../common/disk-health.ts'
import type { LoopFailure } from '../../common/loop.ts'
import type { MachineFinding } from '../../common/machine-finding.ts'
import type { FaultyPath } from '../../common/path-faults.ts'

/** The publisher of a record, and the record's version. */
export interface Origin {
  /** ID of the publishing peer. */
  peer: number
  /** Increases with each start of that peer, so that its new records supersede the old ones. */
  incarnation: number
  /** Increases with each record within an incarnation. */
  sequence: number
}

/** Announces a new epoch of the topology map. */
export interface MapBody {
  kind: 'map'
  map_epoch: number
}

/**
 * Whether a disk is full: `data` if it has no room for new data, `tables` if not even for metadata.
 */
export type Fullness = 'no' | 'data' | 'tables'

/** The status of one of the publisher's disks. */
export interface DigestDisk {
  id: number
  /** More than the size in the cluster state if the disk was enlarged and can be resized. */
  size_bytes: number
  used_bytes: number
  /** What clients may still write. Both figures are 0 if the store is not open. */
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
}

/**
 * Progress of a running scrub: `done` bytes verified, of the `total` that the disk held at the
 * start.
 */
export interface DigestScrub {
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

/** A peer's periodic status report. `sent_at_ms` is Unix time by that peer's clock. */
export interface DigestBody {
  kind: 'digest'
  state: 'up' | 'leaving'
  sent_at_ms: number
  map_epoch: number
  /** The one-minute load average, multiplied by 100. */
  load_percent: number
  control_version: string
  data_version: string
  disks: DigestDisk[]
  /** The scrubs in progress. */
  scrubs: DigestScrub[]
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
}

/** A cluster event. `time_ms` is Unix time. */
export interface EventBody {
  kind: 'event'
  time_ms: number
  severity: 'info' | 'warn' | 'error'
  code: string
  subject: string
  message: string
}

/** The payload of a record. */
export type Body = MapBody | DigestBody | EventBody
/** The type of a record, which also selects its topic. */
export type Kind = Body['kind']
/** A decoded record. */
export type GossipRecord = { origin: Origin; body: Body }

/** Compares the versions of two records of one peer. The result is positive if `a` is newer. */
export function compareOrigins(a: Origin, b: Origin): number {
  return a.incarnation - b.incarnation || a.sequence - b.sequence
}
