// Decides whether the storage has slowed a volume in one minute, and why (docs/internals/health.md). The
// functions are pure. They compare that minute with a sample of others, which `Trends` reads.
import { singleDiskShareMin } from '../../cluster/stats/delay.ts'
import {
  type Figures,
  findFigures,
  loadOf,
  minuteMs,
  type Period,
  type Subject,
  worstWaitUs,
} from './period.ts'

/**
 * The possible verdicts. With `none` the storage was not the cause, and with `unknown` the recording cannot
 * tell. `load` is the volume's own, and `disks` is a slowness without a recorded reason.
 */
export const causes = [
  'none',
  'unknown',
  'limit',
  'link',
  'disk',
  'neighbour',
  'rebuild',
  'load',
  'queue',
  'disks',
  'stall',
  'errors',
] as const

/** One of `causes`. */
export type Cause = (typeof causes)[number]

/** A verdict with the figures that support it. Loads are as in `loadOf`, per second. */
export interface Verdict {
  cause: Cause
  /** The figures of the volume, if it had I/O or went unmeasured. */
  own: Figures | undefined
  meanUs: number | null
  /** The mean latency that the same mix of reads and writes usually has. */
  usualUs: number | null
  /** If the mean of the minute was not unusual: a latency that was, with its usual value. */
  spike: { us: number; usualUs: number } | null
  /** The disk that was awaited longest, with its own latency. */
  disk: { id: number; us: number; usualUs: number | null } | null
  /** The busiest other volumes on its disks. Those whose load has risen most come first. */
  neighbours: Neighbour[]
  /**
   * If the storage was not the cause: the nearest minute within a quarter of an hour in which it
   * was slow.
   */
  nearbyMs: number | null
}

/** Another volume on the same disks, with its usual figures. */
export interface Neighbour {
  figures: Figures
  usualIops: number | null
  /** Whether its load has at least doubled, by an amount that matters. */
  isSurging: boolean
}

/** A latency is unusual from `factor` times its usual value, if it is also `us` higher. */
const unusual = {
  mean: { factor: 2, us: 500 },
  slowestSample: { factor: 3, us: 1_000 },
  peak: { factor: 8, us: 20_000 },
  longest: { factor: 8, us: 1_000_000 },
}
/**
 * The time that the requests of a minute must have lost together, so that a few slow ones do not
 * count.
 */
const lostUsMin = 500_000
/** The rise of a load below which it explains nothing. */
const surgeMin = 50
/** The bytes per second that copies must add to the writes of a disk to explain anything. */
const copyRateMin = 2 ** 20
/** The seconds without figures from which the rest of a minute proves nothing. */
const missingSecondsMax = 15
const nearbyMinutes = 15
const kinds = ['read', 'write'] as const

/**
 * Returns the minutes from which the usual figures at `timeMs` are taken: those around it, one from each half
 * hour of the day before, and four from each other day of that week.
 * Their number bounds the cost of a verdict.
 */
export function comparedMinutes(timeMs: number): number[] {
  const steps = (count: number, minutes: number, from = 0) =>
    Array.from({ length: count }, (_, i) => timeMs - (from + (i + 1) * minutes) * minuteMs)
  const around = [...steps(nearbyMinutes, 1), ...steps(nearbyMinutes, -1)]
  return [...around, ...steps(48, 30), ...steps(24, 360, 1_440)]
}

/** Returns the subjects whose figures `verdictOf` needs from the compared minutes. */
export function comparedSubjects(minute: Period, volume: number): Subject[] {
  const own = findFigures(minute, { kind: 'volume', id: volume })
  const volumes = new Set([volume, ...((own && minute.details?.busiest[own.policy]) ?? [])])
  const subjects: Subject[] = [...volumes].map(id => ({ kind: 'volume', id }))
  return own
    ? [...subjects, { kind: 'pool', id: own.policy }, { kind: 'disk', id: own.disk }]
    : subjects
}

/** Judges the volume with the ID `volume` in `minute`. `compared` are the recorded `comparedMinutes`. */
export function verdictOf(minute: Period, compared: readonly Period[], volume: number): Verdict {
  const usual = new Usual(compared, { kind: 'volume', id: volume })
  const own = findFigures(minute, usual.subject)
  const empty = { own, meanUs: null, usualUs: null, spike: null, disk: null, neighbours: [] }
  const evidence = own && {
    ...empty,
    own,
    meanUs: meanUs(own),
    usualUs: usual.meanUs(own),
    spike: usual.isSlowOnAverage(own) ? null : usual.spike(own),
    disk: awaitedDisk(minute, own, usual),
    neighbours: neighboursOf(minute, own, usual),
  }
  const cause = evidence ? causeOf(minute, evidence, usual) : 'none'
  const nearbyMs = cause === 'none' ? nearestSlowMinute(minute, compared, usual) : null
  return { ...(evidence ?? empty), cause, nearbyMs }
}

type Evidence = Omit<Verdict, 'cause' | 'nearbyMs'> & { own: Figures }

function causeOf(minute: Period, evidence: Evidence, usual: Usual): Cause {
  const { own } = evidence
  // A volume that is always at its limit is no slower than usual, but the limit still holds it back.
  if (isLimited(own)) return 'limit'
  if (usual.isStalled(own)) return 'stall'
  if (usual.isSlowOnAverage(own) || evidence.spike) return explanationOf(minute, evidence, usual)
  if (own.errors > 0) return 'errors'
  if (own.missing_s > missingSecondsMax) return 'unknown'
  if (evidence.meanUs === null || evidence.usualUs !== null) return 'none'
  return isOutlier(minute, evidence) ? 'disk' : 'unknown'
}

/**
 * Finds the reason for an unusual latency. More work makes every disk slower, so a slow disk is named only if
 * it stands out from the others, or if nothing had more work.
 */
function explanationOf(minute: Period, evidence: Evidence, usual: Usual): Cause {
  const { own, disk } = evidence
  const usualUs = evidence.usualUs ?? 0
  const addedUs = worstWaitUs(own) - usualUs
  // Load does not lengthen the shortest round trip, which is the one that is recorded.
  if (own.rtt_us > usualUs && own.rtt_us > addedUs / 4) return 'link'
  const isSingle = own.disk_percent > 100 * singleDiskShareMin
  const isDiskSlower = disk !== null && disk.us >= 2 * (disk.usualUs ?? 0) && disk.us > addedUs / 20
  const usualWrites = usual.rate({ kind: 'disk', id: own.disk }, one => one.write_bytes) ?? 0
  // A slow disk that was evicted catches up too, but copies little.
  // A peer that has just returned reports late.
  const isCopying =
    own.copying === 1 && (own.copy_rate === 0 || own.copy_rate > usualWrites + copyRateMin)
  // Writes load all replicas alike, while copies and reads may load only one.
  const isUneven = isCopying || hasReadSurge(minute, own, usual)
  if (isDiskSlower && !isUneven && isOutlier(minute, evidence)) return 'disk'
  const surge = surgeOf(minute, own, usual)
  if (surge === 'neighbour') return surge
  if (isCopying) return 'rebuild'
  if (surge) return surge
  if (own.queue_us > own.disks_us) return 'queue'
  if (isSingle && isDiskSlower) return 'disk'
  return own.link_fault ? 'link' : 'disks'
}

function isLimited(own: Figures): boolean {
  return own.limit_us > own.queue_us + own.disks_us && own.limit_us > unusual.mean.us
}

/**
 * Returns whether the volume has mostly waited for one disk, which was far slower than the typical
 * one.
 */
function isOutlier(minute: Period, { own, disk }: Evidence): boolean {
  const others = minute.figures.filter(one => one.kind === 'disk' && one.id !== own.disk)
  const typicalUs = median(others.map(one => one[peakOfMainKind(own)]).filter(us => us > 0))
  if (!disk || typicalUs === null) return false
  return own.disk_percent > 100 * singleDiskShareMin && disk.us >= 4 * typicalUs
}

/**
 * Returns whose load has risen enough to explain a slowness: that of the neighbours, or the
 * volume's own.
 */
function surgeOf(minute: Period, own: Figures, usual: Usual): 'neighbour' | 'load' | null {
  const pool: Subject = { kind: 'pool', id: own.policy }
  const [usualPool, usualOwn] = [usual.rate(pool, loadOf), usual.rate(own, loadOf)]
  // After a change of the policy, the pool has no past.
  if (!usualPool || usualOwn === null) return null
  const ownRise = loadOf(own) / minute.seconds - usualOwn
  const poolRise = loadOf(findFigures(minute, pool) ?? own) / minute.seconds - usualPool
  const othersRise = poolRise - ownRise
  if (othersRise > Math.max(surgeMin, usualPool / 2, ownRise)) return 'neighbour'
  return ownRise > Math.max(surgeMin, usualOwn) ? 'load' : null
}

function hasReadSurge(minute: Period, own: Figures, usual: Usual): boolean {
  const pool = findFigures(minute, { kind: 'pool', id: own.policy }) ?? own
  const readLoadOf = (figures: Figures) => loadOf({ ...figures, write_ops: 0, write_bytes: 0 })
  const rise = readLoadOf(pool) / minute.seconds - (usual.rate(pool, readLoadOf) ?? 0)
  return rise > Math.max(surgeMin, (usual.rate(pool, loadOf) ?? 0) / 2)
}

function awaitedDisk(minute: Period, own: Figures, usual: Usual): Verdict['disk'] {
  if (own.disk === 0) return null
  const subject: Subject = { kind: 'disk', id: own.disk }
  const peak = peakOfMainKind(own)
  const us = findFigures(minute, subject)?.[peak] ?? 0
  return { id: own.disk, us, usualUs: usual.latency(subject, peak) }
}

function neighboursOf(minute: Period, own: Figures, usual: Usual): Neighbour[] {
  const ids = minute.details?.busiest[own.policy]?.filter(id => id !== own.id) ?? []
  const all = ids.flatMap(id => {
    const figures = findFigures(minute, { kind: 'volume', id })
    if (!figures) return []
    const usualLoad = usual.rate(figures, loadOf) ?? Number.POSITIVE_INFINITY
    const rise = Math.max(0, loadOf(figures) / minute.seconds - usualLoad)
    const usualIops = usual.rate(figures, one => one.read_ops + one.write_ops)
    return { figures, usualIops, rise, isSurging: rise > Math.max(surgeMin, usualLoad) }
  })
  return all.sort((a, b) => b.rise - a.rise)
}

function nearestSlowMinute(minute: Period, compared: readonly Period[], usual: Usual) {
  const distance = (one: Period) => Math.abs(one.time_ms - minute.time_ms)
  const slow = compared.filter(one => {
    const own = distance(one) <= nearbyMinutes * minuteMs && findFigures(one, usual.subject)
    if (!own) return false
    return isLimited(own) || usual.isStalled(own) || usual.isSlowOnAverage(own) || usual.spike(own)
  })
  return slow.sort((a, b) => distance(a) - distance(b))[0]?.time_ms ?? null
}

/** What is usual for a volume, and for its surroundings while it is not slow. */
class Usual {
  readonly subject: Subject
  readonly #meansUs: Record<(typeof kinds)[number], number | null>
  /** The compared minutes in which the volume had I/O at its usual latency. */
  readonly #calm: Period[]

  constructor(compared: readonly Period[], subject: Subject) {
    this.subject = subject
    const all = compared.flatMap(one => findFigures(one, subject) ?? [])
    const usualOf = (kind: (typeof kinds)[number]) =>
      usualLatency(all.filter(one => one[`${kind}_ops`] > 0).map(one => one[`${kind}_mean_us`]))
    this.#meansUs = { read: usualOf('read'), write: usualOf('write') }
    this.#calm = compared.filter(one => {
      const own = findFigures(one, subject)
      const usualUs = own && this.meanUs(own)
      return usualUs && meanUs(own)! < unusual.mean.factor * usualUs
    })
  }

  /**
   * Returns the usual mean latency for the mix of `own`, or null if the kind that matters has no
   * past.
   */
  meanUs(own: Figures): number | null {
    if (meanUs(own) === null || this.#meansUs[mainKind(own)] === null) return null
    const read_mean_us = this.#meansUs.read ?? own.read_mean_us
    return meanUs({ ...own, read_mean_us, write_mean_us: this.#meansUs.write ?? own.write_mean_us })
  }

  /** Returns the usual value of a latency of any subject, or null. */
  latency(subject: Subject, name: 'read_peak_us' | 'write_peak_us' | 'longest_us'): number | null {
    return median(this.#calm.flatMap(one => findFigures(one, subject)?.[name] || []))
  }

  /** Returns the usual amount per second of any subject, or null. */
  rate(subject: Subject, amountOf: (figures: Figures) => number): number | null {
    const rates = this.#calm.map(one => {
      const figures = findFigures(one, subject)
      return figures ? amountOf(figures) / one.seconds : 0
    })
    return median(rates)
  }

  isSlowOnAverage(own: Figures): boolean {
    return this.#hasLostTime(own) && exceeds(meanUs(own)!, this.meanUs(own)!, unusual.mean)
  }

  /**
   * Returns the mean latency of the slowest sample if that is unusual, or else the higher of the
   * unusual peaks. A client sends few requests while they are slow, so the mean of a minute can hide a
   * slowness that fills half of it.
   */
  spike(own: Figures): Verdict['spike'] {
    const usualWorstUs = median(this.#calm.map(one => worstWaitUs(findFigures(one, this.subject)!)))
    const worst = { us: worstWaitUs(own), usualUs: usualWorstUs ?? Number.POSITIVE_INFINITY }
    if (this.#hasLostTime(own) && exceeds(worst.us, worst.usualUs, unusual.slowestSample))
      return worst
    const spikes = kinds.flatMap(kind => {
      const us = own[`${kind}_peak_us`]
      const usualUs = this.latency(this.subject, `${kind}_peak_us`)
      return usualUs !== null && exceeds(us, usualUs, unusual.peak) ? { us, usualUs } : []
    })
    return spikes.sort((a, b) => b.us - a.us)[0] ?? null
  }

  /**
   * Returns whether nothing completed for a while, or single requests took far longer than all
   * others.
   */
  isStalled(own: Figures): boolean {
    const usualUs = this.latency(this.subject, 'longest_us') ?? 0
    const standsOut = own.longest_us > 20 * (meanUs(own) ?? 0)
    return own.stalled_s > 0 || (standsOut && exceeds(own.longest_us, usualUs, unusual.longest))
  }

  #hasLostTime(own: Figures): boolean {
    const [us, usualUs] = [meanUs(own), this.meanUs(own)]
    return (
      us !== null &&
      usualUs !== null &&
      (us - usualUs) * (own.read_ops + own.write_ops) >= lostUsMin
    )
  }
}

function exceeds(us: number, usualUs: number, limit: { factor: number; us: number }): boolean {
  return us >= limit.factor * usualUs && us >= usualUs + limit.us
}

/**
 * Returns the median of the latencies that are not far above their lower quartile, so that a slowness which
 * fills most of them does not become the usual. It needs two.
 */
function usualLatency(all: readonly number[]): number | null {
  if (all.length < 2) return null
  const quartile = all.toSorted((a, b) => a - b)[Math.floor((all.length - 1) / 4)]!
  return median(all.filter(us => us <= 2 * quartile))
}

/** Returns the lower median, or null without values. */
function median(values: readonly number[]): number | null {
  return values.toSorted((a, b) => a - b)[Math.floor((values.length - 1) / 2)] ?? null
}

function meanUs(own: Figures): number | null {
  const ops = own.read_ops + own.write_ops
  const totalUs = own.read_mean_us * own.read_ops + own.write_mean_us * own.write_ops
  return ops === 0 ? null : Math.round(totalUs / ops)
}

/** Returns whether the reads or the writes of a volume have waited longer in all. */
function mainKind(own: Figures): (typeof kinds)[number] {
  return own.read_mean_us * own.read_ops > own.write_mean_us * own.write_ops ? 'read' : 'write'
}

function peakOfMainKind(own: Figures) {
  return `${mainKind(own)}_peak_us` as const
}
