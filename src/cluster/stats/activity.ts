// Derives the I/O that one peer handled in an interval from two readings of its data process's
// metrics. `shoal top` and Prometheus therefore show the same counters. The result is also the reply
// of the statistics protocol (docs/internals/formats/gossip.md, section 6).

/** The operations of one kind that completed in the interval. */
export interface Completed {
  ops: number
  bytes: number
  /** The sum of their latencies. */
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

/** What one peer did in an interval of `seconds`. */
export interface Activity {
  seconds: number
  volumes: VolumeActivity[]
  disks: DiskActivity[]
}

const writtenBytesFamilies = [
  'shoal_store_committed_bytes_total',
  'shoal_store_direct_bytes_total',
  'shoal_store_fold_bytes_total',
  'shoal_store_checkpoint_bytes_total',
]

/**
 * Compares two pages in the Prometheus text format that were read `seconds` apart. Volumes and disks
 * that are missing from either page are left out, because their counters have no baseline.
 */
export function activityBetween(before: string, after: string, seconds: number): Activity {
  const [first, second] = [new Reading(before), new Reading(after)]
  const inBoth = (family: string) =>
    second.labelValues(family).filter(one => first.has(`${family}{${one.labels}}`))
  const change = new Change(first, second)
  return {
    seconds,
    volumes: inBoth('shoal_volume_ops_in_flight').map(({ labels, value: name }) => ({
      name,
      read: completed(change, `${labels},op="read"`),
      write: completed(change, `${labels},op="write"`),
      errors: sum(second.ops.map(op => change.of(`shoal_volume_errors_total{${labels},${op}}`))),
      in_flight: second.get(`shoal_volume_ops_in_flight{${labels}}`),
    })),
    disks: inBoth('shoal_store_commits_total').map(({ labels, value: id }) => ({
      id: Number(id),
      written_bytes: sum(writtenBytesFamilies.map(family => change.of(`${family}{${labels}}`))),
      commits: change.of(`shoal_store_commits_total{${labels}}`),
      queued: second.get(`shoal_store_queued_ops{${labels}}`),
      read_us: Math.round(1e6 * second.get(`shoal_store_read_median_seconds{${labels}}`)),
      write_us: Math.round(1e6 * second.get(`shoal_store_write_median_seconds{${labels}}`)),
    })),
  }
}

/** Returns the sum of `values`, which is 0 if there are none. */
export function sum(values: readonly number[]): number {
  return values.reduce((total, value) => total + value, 0)
}

function completed(change: Change, labels: string): Completed {
  const buckets: Record<string, number> = {}
  let below = 0
  for (const bound of change.bounds) {
    const upTo = change.of(`shoal_volume_op_seconds_bucket{${labels},le="${bound}"}`)
    if (upTo > below) buckets[bound] = upTo - below
    below = Math.max(below, upTo)
  }
  return {
    ops: change.of(`shoal_volume_op_seconds_count{${labels}}`),
    bytes: change.of(`shoal_volume_bytes_total{${labels}}`),
    seconds: change.of(`shoal_volume_op_seconds_sum{${labels}}`),
    buckets,
  }
}

/** One metrics page. A series is named with its labels, as the page spells it. */
class Reading {
  /** The `op="…"` labels that occur. */
  readonly ops: string[]
  /** The upper bounds of the latency buckets, in ascending order. */
  readonly bounds: string[]
  readonly #series = new Map<string, number>()

  constructor(text: string) {
    for (const [, name, value] of text.matchAll(/^(\w+\{.*\}) (\S+)$/gm))
      this.#series.set(name!, Number(value))
    this.ops = [...new Set(text.match(/\bop="\w+"/g))]
    this.bounds = [...new Set(text.match(/(?<=,le=")[^"]+/g))]
  }

  has(series: string): boolean {
    return this.#series.has(series)
  }

  /** Returns 0 for a missing series: a counter appears only after its first operation. */
  get(series: string): number {
    return this.#series.get(series) ?? 0
  }

  /** Lists the series of a family that has a single label. */
  labelValues(family: string): { labels: string; value: string }[] {
    return [...this.#series.keys()]
      .filter(series => series.startsWith(`${family}{`))
      .map(series => ({
        labels: series.slice(family.length + 1, -1),
        value: series.split('"')[1]!,
      }))
  }
}

/** The increase of counters between two readings. */
class Change {
  readonly #first: Reading
  readonly #second: Reading

  constructor(first: Reading, second: Reading) {
    this.#first = first
    this.#second = second
  }

  get bounds(): readonly string[] {
    return this.#second.bounds
  }

  /** A counter that has decreased was reset, by a takeover or a restart, and counts from 0. */
  of(series: string): number {
    const [from, to] = [this.#first.get(series), this.#second.get(series)]
    return to < from ? to : to - from
  }
}
