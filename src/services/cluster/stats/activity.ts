// Derives the I/O that one peer handled in an interval from two readings of its data process's
// counters, which are also behind its metrics. The result is also the reply of the statistics
// protocol (docs/internals/formats/gossip.md, section 6).
import type { ThreadLoad } from '../../../common/os/thread-times.ts'
import type {
  DiskCounters,
  IoCounters,
  OpCounters,
  PathReport,
  SlowOperation,
  StageCounters,
  VolumeCounters,
} from '../../../data/protocol.ts'

/** The operations of one kind that completed in the interval. */
export interface Completed {
  ops: number
  bytes: number
  /** The sum of the latencies of the completed requests. */
  seconds: number
  /** Operations per latency bucket, by the bucket's upper bound in seconds. Not cumulative. */
  buckets: Record<string, number>
}

/** The client I/O of one volume. `errors` and `in_flight` cover all kinds of operation. */
export interface VolumeActivity {
  name: string
  read: Completed
  write: Completed
  errors: number
  in_flight: number
  /** The time that the requests spent in each stage of the volume's head. */
  stages: StageCounters
  /** The index of its I/O thread, and its number of lanes. Release 2.0 sends neither. */
  io_thread?: number
  lanes?: number
}

/** The work of one store. The latencies are medians in microseconds, or 0 if unknown. */
export interface DiskActivity {
  id: number
  /** All bytes written to the disk: logs, cells and checkpoints. */
  written_bytes: number
  commits: number
  queued: number
  read_us: number
  write_us: number
}

/** A request that took 10 ms or more, with the time that it spent in each stage. */
export type SlowRequest = Pick<
  SlowOperation,
  | 'volume'
  | 'op'
  | 'length'
  | 'total_us'
  | 'throttled_us'
  | 'queued_us'
  | 'waited_disk'
  | 'waited_us'
>

/** The way from the measuring peer to `peer`. It is faulty if it is lossy, narrow or relayed. */
export interface LinkActivity {
  peer: number
  rtt_us: number
  is_faulty: boolean
}

/** What one peer did in an interval of `seconds`. */
export interface Activity {
  seconds: number
  volumes: VolumeActivity[]
  disks: DiskActivity[]
  /** The threads of the data process that had no reserve. */
  saturated_threads?: ThreadLoad[]
  /** The slowest requests. Release 3.0 sends neither these nor the links. */
  slowest?: SlowRequest[]
  /** The links to the other peers, if requests have waited for a disk. */
  links?: LinkActivity[]
}

type Baseline = Pick<VolumeCounters, 'read' | 'write' | 'errors' | 'stages'>

const noOps: OpCounters = { bytes: 0, total_us: 0, buckets: [] }
const unused: Baseline = {
  read: noOps,
  write: noOps,
  errors: 0,
  stages: { ops: 0, throttled_us: 0, queued_us: 0, members_us: 0, awaited_us: {} },
}

/**
 * Compares two readings that were taken `seconds` apart. A volume that was attached or detached in
 * between is included. A disk that is missing from either reading is not, because it has no baseline.
 */
export function activityBetween(before: IoCounters, after: IoCounters, seconds: number): Activity {
  const volumes = new Map([...before.volumes, ...before.others].map(one => [one.head, one]))
  const since = (one: VolumeCounters) => volumeActivity(volumes.get(one.head) ?? unused, one)
  const others = after.others.map(since).filter(one => one.read.ops + one.write.ops > 0)
  const disks = new Map(before.disks.map(one => [one.id, one]))
  return {
    seconds,
    volumes: [...after.volumes.map(since), ...others],
    disks: after.disks.flatMap(one => {
      const first = disks.get(one.id)
      return first ? [diskActivity(first, one)] : []
    }),
  }
}

/** Returns up to `count` of the slowest requests, slowest first, of which one volume has at most three. */
export function slowestOf<T extends { volume: unknown; total_us: number }>(
  requests: readonly T[],
  count: number,
): T[] {
  const slowestFirst = (a: T, b: T) => b.total_us - a.total_us
  const byVolume = Map.groupBy(requests.toSorted(slowestFirst), one => one.volume)
  return [...byVolume.values()]
    .flatMap(own => own.slice(0, 3))
    .sort(slowestFirst)
    .slice(0, count)
}

/** Describes the links of a peer by their slowest path in use. */
export function linksOf(paths: readonly PathReport[]): LinkActivity[] {
  const used = paths.filter(one => one.state === 'active')
  return [...Map.groupBy(used, one => one.to)].map(([peer, own]) => ({
    peer,
    rtt_us: Math.max(...own.map(one => one.rtt_us ?? 0)),
    is_faulty: own.some(one => one.relay !== null || (one.fault ?? 'down') !== 'down'),
  }))
}

/** Returns the sum of `values`, which is 0 if there are none. */
export function sum(values: readonly number[]): number {
  return values.reduce((total, value) => total + value, 0)
}

function volumeActivity(before: Baseline, after: VolumeCounters): VolumeActivity {
  return {
    name: after.name,
    read: completed(before.read, after.read),
    write: completed(before.write, after.write),
    errors: increase(before.errors, after.errors),
    in_flight: after.in_flight,
    stages: stagesBetween(before.stages, after.stages),
    io_thread: after.io_thread,
    lanes: after.lanes,
  }
}

function stagesBetween(before: StageCounters, after: StageCounters): StageCounters {
  if (after.ops < before.ops) return after
  const awaited = Object.entries(after.awaited_us).map(([disk, us]) => [
    disk,
    increase(before.awaited_us[Number(disk)] ?? 0, us ?? 0),
  ])
  return {
    ops: after.ops - before.ops,
    throttled_us: increase(before.throttled_us, after.throttled_us),
    queued_us: increase(before.queued_us, after.queued_us),
    members_us: increase(before.members_us, after.members_us),
    awaited_us: Object.fromEntries(awaited),
  }
}

function diskActivity(before: DiskCounters, after: DiskCounters): DiskActivity {
  return {
    ...after,
    written_bytes: increase(before.written_bytes, after.written_bytes),
    commits: increase(before.commits, after.commits),
  }
}

function completed(before: OpCounters, after: OpCounters): Completed {
  const baseline = wasReset(before, after) ? noOps : before
  const buckets: Record<string, number> = {}
  for (const { bound_us, count } of after.buckets) {
    const added = count - countIn(baseline, bound_us)
    if (added > 0) buckets[bound_us === null ? '+Inf' : bound_us / 1e6] = added
  }
  return {
    ops: sum(Object.values(buckets)),
    bytes: increase(baseline.bytes, after.bytes),
    seconds: increase(baseline.total_us, after.total_us) / 1e6,
    buckets,
  }
}

function wasReset(before: OpCounters, after: OpCounters): boolean {
  return before.buckets.some(({ bound_us, count }) => countIn(after, bound_us) < count)
}

function countIn({ buckets }: OpCounters, boundUs: number | null): number {
  return buckets.find(bucket => bucket.bound_us === boundUs)?.count ?? 0
}

/**
 * Returns the growth of a counter. One that has decreased was reset, by a takeover or a restart,
 * and counts from 0.
 */
function increase(from: number, to: number): number {
  return to < from ? to : to - from
}
