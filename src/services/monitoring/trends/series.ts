// Turns recorded periods into the series of the charts, and into the forecast of the capacity. The
// functions are pure; `Trends` reads the periods.
import {
  type Figures,
  figuresOf,
  findFigures,
  minuteMs,
  type Period,
  peakUs,
  type Space,
  type Subject,
  startOf,
  summaryMs,
  summaryOf,
} from './period.ts'

/** The time that each range covers, and the length of its steps, in ms. */
export const ranges = {
  hour: { spanMs: 3_600_000, stepMs: minuteMs },
  day: { spanMs: 86_400_000, stepMs: 5 * minuteMs },
  month: { spanMs: 30 * 86_400_000, stepMs: summaryMs },
} as const

/** The name of a time range that a chart can show. */
export type Range = keyof typeof ranges

/** A time series as columns of equal length. A null is a gap, which is not the same as no I/O. */
export type Columns<Name extends string> = { time_ms: number[] } & Record<Name, (number | null)[]>

const ioNames = [
  'read_iops',
  'write_iops',
  'read_bytes',
  'write_bytes',
  'read_p99_us',
  'write_p99_us',
  'read_median_us',
  'write_median_us',
  'peak_ms',
] as const

/** Returns the mean rates and the highest latencies of `subject`. `periods` are in order. */
export function ioColumns(periods: readonly Period[], range: Range, subject: Subject) {
  const { stepMs } = ranges[range]
  return columnsOf(stepsOf(periods, stepMs), stepMs, ioNames, step => {
    const figures = knownFigures(step, subject)
    if (!figures) return {}
    const rate = (amount: number) => Math.round((10 * amount) / step.seconds) / 10
    const [read, write] = [figures.read_peak_us || null, figures.write_peak_us || null]
    const common = {
      write_iops: rate(figures.write_ops),
      write_bytes: rate(figures.write_bytes),
      peak_ms: peakUs(figures) > 0 ? step.time_ms + figures.peak_minute * minuteMs : null,
    }
    if (subject.kind === 'disk') return { ...common, read_median_us: read, write_median_us: write }
    const reads = { read_iops: rate(figures.read_ops), read_bytes: rate(figures.read_bytes) }
    return { ...common, ...reads, read_p99_us: read, write_p99_us: write }
  })
}

/** Returns the figures of a subject, or null if unknown. A volume or project without any was idle. */
function knownFigures(step: Period, subject: Subject): Figures | null {
  const figures = findFigures(step, subject)
  if (figures) return figures.missing_s > 0.9 * step.seconds ? null : figures
  const isIdle = subject.kind === 'project' || (subject.kind === 'volume' && !step.is_truncated)
  return isIdle ? figuresOf(subject) : null
}

/**
 * Returns the bytes that clients have written in `periods`, which have the figures of the cluster, and the
 * start of the last one with a write.
 */
export function writesIn(periods: readonly Period[]): { bytes: number; lastMs: number | null } {
  const bytesOf = (period: Period) => period.figures[0]?.write_bytes ?? 0
  const written = periods.filter(one => bytesOf(one) > 0)
  const bytes = written.reduce((sum, one) => sum + bytesOf(one), 0)
  return { bytes, lastMs: written.at(-1)?.time_ms ?? null }
}

/** Returns the used and the usable bytes of a policy. */
export function spaceColumns(periods: readonly Period[], range: Range, policy: number) {
  const { stepMs } = ranges[range]
  const measured = periods.filter(one => one.space?.policies[policy])
  return columnsOf(stepsOf(measured, stepMs), stepMs, ['used', 'usable'], step => {
    const { used, available } = step.space!.policies[policy]!
    return { used, usable: used + available }
  })
}

function stepsOf(periods: readonly Period[], stepMs: number): Period[] {
  const groups = Map.groupBy(periods, one => startOf(one.time_ms, stepMs))
  return [...groups].map(([startMs, own]) => summaryOf(startMs, own))
}

function columnsOf<Name extends string>(
  steps: readonly Period[],
  stepMs: number,
  names: readonly Name[],
  valuesOf: (step: Period) => Partial<Record<Name, number | null>>,
): Columns<Name> {
  const rows = steps.flatMap((step, i) => {
    const row = { timeMs: step.time_ms, values: valuesOf(step) }
    const expectedMs = i === 0 ? row.timeMs : steps[i - 1]!.time_ms + stepMs
    const gap: typeof row = { timeMs: expectedMs, values: {} }
    return row.timeMs > expectedMs ? [gap, row] : [row]
  })
  const columns = names.map(name => [name, rows.map(row => row.values[name] ?? null)])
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
export function forecast(spaces: readonly Space[], policy: number) {
  const readings = spaces
    .flatMap(({ at_ms, raw, policies }) => {
      const available = policies[policy]?.available
      return available === undefined ? [] : [{ atMs: at_ms, raw, available }]
    })
    .sort((a, b) => a.atMs - b.atMs)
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
