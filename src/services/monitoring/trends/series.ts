// The recorded I/O and capacity of the cluster at three resolutions, like a round-robin database. The
// functions are pure; `TrendRecorder` feeds them and stores the buckets.
import type { Io, StatsView } from '../../cluster/stats/stats-view.ts'

/** The time that each range covers, and the length of its buckets, in ms. */
export const ranges = {
  hour: { spanMs: 3_600_000, stepMs: 10_000 },
  day: { spanMs: 86_400_000, stepMs: 300_000 },
  month: { spanMs: 30 * 86_400_000, stepMs: 7_200_000 },
} as const

/** The name of a time range for which trends are recorded. */
export type Range = keyof typeof ranges

/** The figures of I/O that are recorded. Rates are per second, and latencies in microseconds. */
export const ioFigures = [
  'read_iops',
  'write_iops',
  'read_bytes',
  'write_bytes',
  'read_p99_us',
  'write_p99_us',
] as const

/** The sums of the samples' rates and the maxima of their latencies, in the order of `ioFigures`. */
type Totals = number[]

/** The capacity at one time, in bytes. `raw` is the size of the live disks. */
export interface Space {
  raw: number
  policies: Record<number, { used: number; available: number }>
}

/** The samples that fall into one interval of a recorded time range. */
export interface Bucket {
  start_ms: number
  samples: number
  total: Totals
  /** The busiest volumes, by ID. */
  volumes: Record<number, Totals>
  /** Every project with I/O, by `projectKey`. A bucket of release 2.0 lacks it. */
  projects?: Record<string, Totals>
  /** Whether a volume with I/O is missing from `volumes`. */
  is_truncated: boolean
  /** The latest reading in the step. */
  space: Space | null
}

/** The buckets of each range, oldest first. A step without samples has no bucket. */
export type Series = Record<Range, Bucket[]>

/** One measurement. `volumeIds` maps the names in `stats` to IDs, which survive a rename. */
export interface Sample {
  timeMs: number
  stats: StatsView
  volumeIds: ReadonlyMap<string, number>
  /** The same for the names of the projects. */
  projectKeys?: ReadonlyMap<string, string>
  space: Space | null
}

/** The most volumes whose I/O a finished interval keeps. It bounds the size of the series. */
const volumesMax = 20
const firstLatency = ioFigures.indexOf('read_p99_us')
const idle: Totals = ioFigures.map(() => 0)

/** Adds a sample to every range, and drops the buckets that have left it. */
export function addSample(series: Series, sample: Sample): void {
  const { timeMs, stats, volumeIds, projectKeys, space } = sample
  for (const [range, { spanMs, stepMs }] of Object.entries(ranges)) {
    const start_ms = timeMs - (timeMs % stepMs)
    // The second condition keeps the order if the cluster time is corrected backwards.
    const isKept = (one: Bucket) => one.start_ms > timeMs - spanMs && one.start_ms <= start_ms
    const buckets = series[range as Range].filter(isKept)
    series[range as Range] = buckets
    let bucket = buckets.at(-1)
    if (bucket?.start_ms !== start_ms) {
      if (bucket) keepBusiest(bucket)
      bucket = { start_ms, samples: 0, total: idle, volumes: {}, is_truncated: false, space: null }
      buckets.push(bucket)
    }
    bucket.samples++
    bucket.total = added(bucket.total, stats.total)
    bucket.space = space ?? bucket.space
    for (const volume of stats.volumes.filter(one => one.read.iops + one.write.iops > 0)) {
      const id = volumeIds.get(volume.name)
      if (id !== undefined) bucket.volumes[id] = added(bucket.volumes[id] ?? idle, volume)
    }
    for (const project of stats.projects.filter(one => one.read.iops + one.write.iops > 0)) {
      const key = projectKeys?.get(project.name)
      if (key === undefined) continue
      bucket.projects ??= {}
      bucket.projects[key] = added(bucket.projects[key] ?? idle, project)
    }
  }
}

function added(totals: Totals, { read, write }: Io): Totals {
  const rates = [read.iops, write.iops, read.bytes_per_second, write.bytes_per_second]
  return [...rates, read.p99_us ?? 0, write.p99_us ?? 0].map((value, i) =>
    i < firstLatency ? tenths(totals[i]! + value) : Math.max(totals[i]!, value),
  )
}

function keepBusiest(bucket: Bucket): void {
  const all = Object.entries(bucket.volumes)
  if (all.length <= volumesMax) return
  all.sort(([, a], [, b]) => b[0]! + b[1]! - (a[0]! + a[1]!))
  bucket.volumes = Object.fromEntries(all.slice(0, volumesMax))
  bucket.is_truncated = true
}

/** A time series as columns of equal length. A null is a gap, which is not the same as no I/O. */
export type Columns<Name extends string> = { time_ms: number[] } & Record<Name, (number | null)[]>

/** Returns the mean rates and the highest latencies of the cluster, a volume's ID or a project's key. */
export function ioColumns(
  series: Series,
  range: Range,
  subject: number | string | null,
): Columns<(typeof ioFigures)[number]> {
  return columnsOf(series[range], ranges[range].stepMs, ioFigures, bucket => {
    const figure = (total: number, i: number) =>
      i < firstLatency ? tenths(total / bucket.samples) : total || null
    return totalsOf(bucket, subject)?.map(figure) ?? []
  })
}

function totalsOf(bucket: Bucket, subject: number | string | null): Totals | null {
  if (subject === null) return bucket.total
  if (typeof subject === 'string') return bucket.projects?.[subject] ?? idle
  return bucket.volumes[subject] ?? (bucket.is_truncated ? null : idle)
}

/**
 * Returns the bytes that clients have written from `sinceMs` on, and the start of the last step with a write.
 * It uses the finest range that reaches back so far, and counts the step of `sinceMs` as a whole.
 */
export function writesSince(series: Series, sinceMs: number, nowMs: number) {
  const range =
    (['hour', 'day'] as const).find(one => nowMs - sinceMs < ranges[one].spanMs) ?? 'month'
  const rateOf = (bucket: Bucket) => bucket.total[ioFigures.indexOf('write_bytes')]!
  const written = series[range].filter(
    one => one.start_ms + ranges[range].stepMs > sinceMs && rateOf(one) > 0,
  )
  // A bucket has the sum of the rates of its samples, each of which covers one step of the finest range.
  const bytes = written.reduce((sum, one) => sum + rateOf(one), 0) * (ranges.hour.stepMs / 1000)
  return { bytes: Math.round(bytes), lastMs: written.at(-1)?.start_ms ?? null }
}

/** Returns the used and the usable bytes of a policy. */
export function spaceColumns(series: Series, range: Range, policy: number) {
  const measured = series[range].filter(bucket => bucket.space?.policies[policy])
  // Space is read less often than I/O, so a bucket without a reading is not a gap.
  const stepMs = Math.max(ranges[range].stepMs, ranges.day.stepMs)
  return columnsOf(measured, stepMs, ['used', 'usable'], bucket => {
    const { used, available } = bucket.space!.policies[policy]!
    return [used, used + available]
  })
}

function columnsOf<Name extends string>(
  buckets: readonly Bucket[],
  stepMs: number,
  names: readonly Name[],
  valuesOf: (bucket: Bucket) => (number | null)[],
): Columns<Name> {
  const rows = buckets.flatMap((bucket, i) => {
    const row = { timeMs: bucket.start_ms, values: valuesOf(bucket) }
    const previousMs = buckets[i - 1]?.start_ms ?? row.timeMs
    // The samples drift against the steps, so a single step is skipped now and then.
    const isAfterGap = row.timeMs - previousMs > 2 * stepMs
    return isAfterGap ? [{ timeMs: previousMs + stepMs, values: [] }, row] : [row]
  })
  const columns = names.map((name, i) => [name, rows.map(row => row.values[i] ?? null)])
  return { time_ms: rows.map(row => row.timeMs), ...Object.fromEntries(columns) }
}

const dayMs = ranges.day.spanMs
const trendMsMin = 3_600_000
const trendMsMax = 7 * dayMs
const forecastMsMax = 10 * 365 * dayMs

/**
 * Returns by how many bytes a day the available space of a policy has shrunk in the last week, and
 * when it runs out at that rate. Steps in which disks came or went do not count. The rate is null with
 * less than an hour of readings, and the time unless it is within ten years.
 */
export function forecast(series: Series, policy: number) {
  const older = series.month.filter(one => one.start_ms < (series.day[0]?.start_ms ?? Infinity))
  const readings = [...older.slice(0, -1), ...series.day].flatMap(({ start_ms, space }, i) => {
    const available = space?.policies[policy]?.available
    // A bucket has the reading from the end of its step.
    const atMs = start_ms + (i < older.length - 1 ? ranges.month : ranges.day).stepMs
    return available === undefined ? [] : [{ atMs, raw: space!.raw, available }]
  })
  const latest = readings.at(-1)
  let shrunk = 0
  let elapsedMs = 0
  for (const [i, after] of readings.entries()) {
    const before = readings[i - 1]
    if (before?.raw !== after.raw || before.atMs < latest!.atMs - trendMsMax) continue
    shrunk += before.available - after.available
    elapsedMs += after.atMs - before.atMs
  }
  if (!latest || elapsedMs < trendMsMin) return { bytes_per_day: null, full_ms: null }
  const leftMs = shrunk > 0 ? (latest.available * elapsedMs) / shrunk : Infinity
  return {
    bytes_per_day: Math.round((shrunk * dayMs) / elapsedMs),
    full_ms: leftMs <= forecastMsMax ? Math.round(latest.atMs + leftMs) : null,
  }
}

function tenths(value: number): number {
  return Math.round(10 * value) / 10
}
