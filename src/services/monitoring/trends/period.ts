// What is recorded about one period of time, and how the figures of two periods add up
// (docs/internals/health.md). The functions are pure.
import type { EventRecord } from '../../../data/state.ts'
import type { SlowRequest } from '../../cluster/stats/activity.ts'

/** The length of a period of the tier `minute`. */
export const minuteMs = 60_000
/** The length of a period of the tier `summary`. */
export const summaryMs = 120 * minuteMs

/**
 * The kinds of period. A `summary` adds up the minutes of two hours, and outlasts them. The others have the
 * three series that were carried over from release 3.0. The database stores the position in this list.
 */
export const tiers = ['minute', 'summary', 'old_hour', 'old_day', 'old_month'] as const
/** One of `tiers`. */
export type Tier = (typeof tiers)[number]

/**
 * What figures can describe. A `pool` has the ID of a policy, and adds up all volumes that share disks with
 * that policy. The database stores the position in this list.
 */
export const subjectKinds = ['cluster', 'volume', 'project', 'peer', 'disk', 'pool'] as const

/** The cluster with the ID 0, or one of its objects. */
export interface Subject {
  kind: (typeof subjectKinds)[number]
  id: number | string
}

/** The figures that add up over time. The writes of a disk are its commits. */
const sums = [
  'read_ops',
  'write_ops',
  'read_bytes',
  'write_bytes',
  'errors',
  // The seconds in which the requests of a volume were in flight, and none completed.
  'stalled_s',
  // The seconds in which a peer that used the volume did not report.
  'missing_s',
] as const

/** The figures of which a period keeps the highest. A peak is a p99, and for a disk its own median. */
const maxima = [
  'read_peak_us',
  'write_peak_us',
  'longest_us',
  'in_flight',
  'volumes',
  // While `copying`: the bytes per second that the busiest target wrote, or 0 if none has reported.
  'copy_rate',
] as const

/** The figures that describe the sample in which the requests of a volume were slowest. */
const ofSlowestSample = [
  // The peer that served the volume. For a disk, this is its owner.
  'peer',
  'policy',
  // The mean time of a request in each stage, as in `Delay`.
  'limit_us',
  'queue_us',
  'disks_us',
  // The disk that was awaited longest, and its part of `disks_us`.
  'disk',
  'disk_percent',
  // The round trip to the peer of that disk, and 1 if the link was lossy, narrow or relayed.
  'rtt_us',
  'link_fault',
  // 1 if replicas were being copied from or to the disks of the volume.
  'copying',
] as const

/**
 * All figures. `peak_minute` is the minute of the period, from 0, that had the highest peak. `project` is the
 * `projectFigure` of a volume, or -1 if it was in several projects.
 */
export const figureNames = [
  ...sums,
  ...maxima,
  ...ofSlowestSample,
  'read_mean_us',
  'write_mean_us',
  'peak_minute',
  'project',
] as const

/** The figures of one subject in one period. All are integers, and 0 where they do not apply. */
export type Figures = Subject & Record<(typeof figureNames)[number], number>

/** The capacity at the time `at_ms`, in bytes. `raw` is the size of the live disks. */
export interface Space {
  at_ms: number
  raw: number
  policies: Record<number, { used: number; available: number }>
}

/** What a minute keeps besides its figures. */
export interface Details {
  /** The names of the peers that have missed a sample. */
  unreported: string[]
  /** The IDs of the busiest volumes of each pool, by the ID of its policy. */
  busiest: Record<number, number[]>
  /** The slowest requests, with the ID of their volume. */
  slowest: (Omit<SlowRequest, 'volume'> & { volume: number })[]
  tasks: { id: string; kind: string; message: string | null }[]
  events: EventRecord[]
}

/** Identifies a period, and says how complete it is. */
export interface Stamp {
  tier: Tier
  time_ms: number
  /**
   * The seconds that were measured, added up over the peers. Of two versions, the greater one is
   * kept.
   */
  coverage: number
}

/** The recording of the period that begins at `time_ms`. */
export interface Period extends Stamp {
  /** The time that was measured. */
  seconds: number
  /** Volumes and projects without I/O have none. */
  figures: Figures[]
  space: Space | null
  /** Whether volumes with I/O may be missing from `figures`. Release 3.0 has omitted some. */
  is_truncated: boolean
  details?: Details
  /**
   * The names that the subjects had, by `keyOf`. They are shown for those that have been deleted
   * since.
   */
  names?: Record<string, string>
}

const zeros = Object.fromEntries(figureNames.map(name => [name, 0]))

/** Returns figures that are 0, except for `known`. */
export function figuresOf(subject: Subject, known: Partial<Figures> = {}): Figures {
  return { ...zeros, ...known, kind: subject.kind, id: subject.id } as Figures
}

/** Returns a text that identifies a subject. */
export function keyOf({ kind, id }: Subject): string {
  return `${kind} ${id}`
}

/** Returns the subject of the project whose `projectKey` is `key`. The prefix keeps its ID a text. */
export function projectSubject(key: string): Subject {
  return { kind: 'project', id: `#${key}` }
}

/** Returns the figures of `subject`, or undefined if the period has none. */
export function findFigures({ figures }: Period, { kind, id }: Subject): Figures | undefined {
  return figures.find(one => one.id === id && one.kind === kind)
}

/** Returns the mean latency of a volume in its slowest sample, in microseconds. */
export function worstWaitUs({ limit_us, queue_us, disks_us }: Figures): number {
  return limit_us + queue_us + disks_us
}

/** Returns the higher of the peak latencies of reads and writes. */
export function peakUs({ read_peak_us, write_peak_us }: Figures): number {
  return Math.max(read_peak_us, write_peak_us)
}

/** Returns the work that requests cause, in small requests. Each 64 KiB count as a further one. */
export function loadOf({ read_ops, write_ops, read_bytes, write_bytes }: Figures): number {
  return read_ops + write_ops + (read_bytes + write_bytes) / 65_536
}

/** Returns the figures that cover both `earlier` and `later`. */
export function mergeFigures(earlier: Figures, later: Figures): Figures {
  const [worse, better] =
    worstWaitUs(later) >= worstWaitUs(earlier) ? [later, earlier] : [earlier, later]
  const merged = { ...worse }
  // The probes of a link need seconds to show a delay, so a later sample of the same slowness may know more.
  if (better.disk === worse.disk && 2 * worstWaitUs(better) > worstWaitUs(worse))
    for (const name of ['rtt_us', 'link_fault', 'copying'] as const)
      merged[name] = Math.max(worse[name], better[name])
  for (const name of sums) merged[name] = earlier[name] + later[name]
  for (const name of maxima) merged[name] = Math.max(earlier[name], later[name])
  for (const [mean, ops] of meanColumns) {
    const totalUs = earlier[mean] * earlier[ops] + later[mean] * later[ops]
    merged[mean] = totalUs === 0 ? 0 : Math.round(totalUs / merged[ops])
  }
  merged.peak_minute = (peakUs(later) > peakUs(earlier) ? later : earlier).peak_minute
  const project = earlier.project || later.project
  merged.project = later.project === 0 || later.project === project ? project : -1
  return merged
}

const meanColumns = [
  ['read_mean_us', 'read_ops'],
  ['write_mean_us', 'write_ops'],
] as const

/** Adds `figures` to those of the same subject in `all`. */
export function addFigures(all: Map<string, Figures>, figures: Figures): void {
  const key = keyOf(figures)
  const earlier = all.get(key)
  all.set(key, earlier ? mergeFigures(earlier, figures) : figures)
}

/** Adds up `periods`, which are in order and begin at `time_ms` or later, as a summary. */
export function summaryOf(time_ms: number, periods: Iterable<Period>): Period {
  const all = new Map<string, Figures>()
  const empty = { seconds: 0, coverage: 0, figures: [], space: null, is_truncated: false }
  const summary: Period = { tier: 'summary', time_ms, ...empty }
  for (const period of periods) {
    const offset = Math.floor((period.time_ms - time_ms) / minuteMs)
    for (const one of period.figures)
      addFigures(all, { ...one, peak_minute: offset + one.peak_minute })
    summary.seconds += period.seconds
    summary.coverage += period.coverage
    summary.space = period.space ?? summary.space
    summary.is_truncated ||= period.is_truncated
  }
  return { ...summary, figures: [...all.values()] }
}

/** Returns the start of the step of the length `stepMs` that contains `timeMs`. */
export function startOf(timeMs: number, stepMs: number): number {
  return Math.floor(timeMs / stepMs) * stepMs
}
