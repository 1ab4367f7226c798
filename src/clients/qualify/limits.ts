// Names what limits the writes of a volume, from the ladder alone. Each drive and link has a ceiling: the
// rate of the volume at which that part is saturated (docs/internals/qualify.md).
import { isSaturated } from '../../common/os/thread-times.ts'
import { threadAdvice } from '../../common/text/delay.ts'
import { type BusyThread, type Measurement, nameOf, type Rung } from './report.ts'

/** A rate below this share of another differs from it by more than the noise of a short run. */
const clearlyBelow = 0.7
/**
 * The share of a part's measured speed that a volume must reach for that part to count as its
 * bottleneck.
 */
const nearCeiling = 0.5
/**
 * The share of its measured rate to which a slow drive can fall under another load. It completes
 * few requests, and shares its time with the folds of earlier writes.
 */
const driveSpread = 0.25

/**
 * The bottleneck of a load, in words that complete "writes are limited by", with the operator's
 * next step.
 */
export interface Limit {
  cause: string
  next: string
}

interface Ceiling {
  rung: Rung
  /** The highest rate that this drive or link would allow the volume, in requests per second. */
  rate: number
}

type WriteLoad = 'small_write' | 'large_write'

/**
 * Returns the conclusion of the measurements, which names the bottleneck, and the next step.
 * `rungs` must have a volume and at least one drive.
 */
export function concludeLadder(rungs: readonly Rung[]): { message: string; next: string } {
  const small = limitOf(rungs, 'small_write')
  const large = limitOf(rungs, 'large_write')
  if (small.cause === large.cause)
    return { message: `Writes are limited by ${small.cause}.`, next: small.next }
  return {
    message: `Small writes are limited by ${small.cause}, and large writes by ${large.cause}.`,
    next:
      small.next === large.next
        ? small.next
        : `for small writes, ${small.next}; for large writes, ${large.next}`,
  }
}

/** Returns the bottleneck of one write load. */
export function limitOf(rungs: readonly Rung[], load: WriteLoad): Limit {
  const resultOf = (kind: Rung['kind']) => rungs.find(one => one.kind === kind)?.results[load]
  const volume = resultOf('volume')!
  const device = resultOf('device')
  if (device && device.per_second < nearCeiling * volume.per_second) {
    const next =
      'attach through ublk, and with more queues: shoal attach VOLUME --via ublk --queues 4'
    return { cause: 'the block device', next }
  }
  // Small writes that reach the bandwidth of large ones have the same limit, however busy a thread is.
  const large = rungs.find(one => one.kind === 'volume')!.results.large_write!
  if (load === 'small_write' && volume.bytes_per_second > clearlyBelow * large.bytes_per_second)
    return limitOf(rungs, 'large_write')
  const ceilings = ceilingsOf(rungs, load)
  const lowest = ceilings.toSorted((a, b) => a.rate - b.rate)[0]
  if (lowest && clearlyBelow * volume.per_second > lowest.rate) return contradiction(lowest, volume)
  if (lowest && volume.per_second >= nearCeiling * lowest.rate)
    return lowest.rung.kind === 'link'
      ? linkLimit(lowest, ceilings)
      : driveLimit(lowest.rung, rungs, load)
  const thread = isBusy(volume.busiest) ? volume.busiest : threadNear(rungs, load, volume)
  if (thread) return processorLimit(thread)
  const isSlowDrive = lowest?.rung.kind === 'drive' && isSlowerThanMost(lowest.rung, rungs, load)
  if (isSlowDrive && volume.per_second >= driveSpread * lowest.rate)
    return driveLimit(lowest.rung, rungs, load)
  return {
    cause: 'the latency of each request',
    next: 'keep more requests in flight, or spread the load over more volumes',
  }
}

/**
 * Returns the inconclusive result for a volume that was measured as faster than one of its parts.
 * That is impossible, so one of the two runs was disturbed.
 */
function contradiction({ rung, rate }: Ceiling, volume: Measurement): Limit {
  const [reached, allowed] = [volume.per_second, rate].map(Math.round)
  return {
    cause: `an unknown part (inconclusive: the volume reached ${reached} writes per second, although ${nameOf(rung)} was measured to allow ${allowed})`,
    next: 'stop other work on these machines, and repeat the measurement',
  }
}

/**
 * Returns the thread that has held a drive or a link to about the rate of `volume`. Under the volume's load
 * it also waits for the other replicas, and may not seem busy.
 */
function threadNear(
  rungs: readonly Rung[],
  load: WriteLoad,
  volume: Measurement,
): BusyThread | null {
  const held = rungs.flatMap(({ results, share }) => {
    const measured = results[load]
    if (!measured || !share || !isBusy(measured.busiest)) return []
    return { thread: measured.busiest, rate: measured.per_second / share }
  })
  const lowest = held.toSorted((a, b) => a.rate - b.rate)[0]
  return lowest && volume.per_second >= clearlyBelow * lowest.rate ? lowest.thread : null
}

function isBusy(thread: BusyThread | null): thread is BusyThread {
  return thread !== null && isSaturated(thread)
}

/**
 * Returns the highest rate of the volume that each drive and link would allow. A part has no such
 * ceiling if a busy thread limited its measurement.
 */
function ceilingsOf(rungs: readonly Rung[], load: WriteLoad): Ceiling[] {
  return rungs.flatMap(rung => {
    const measured = rung.results[load]
    if (!measured || !rung.share || isBusy(measured.busiest)) return []
    const part = rung.kind === 'link' ? partThatHeld(rung, rungs, load) : rung
    if (!part || isBusy(part.results[load]!.busiest)) return []
    return { rung: part, rate: measured.per_second / rung.share }
  })
}

/**
 * Returns the part that limited the measurement of a link: the link itself, or one of the disks at
 * its end, to which that measurement also writes. Returns null if the measurement has only
 * confirmed the rate of those disks, or has waited for the earlier writes of a slow one.
 */
function partThatHeld(link: Rung, rungs: readonly Rung[], load: WriteLoad): Rung | null {
  const drives = rungs.filter(one => one.kind === 'drive' && one.peer === link.to && one.share)
  // The load is spread by the shares, so the disk with the least reserve sets the pace.
  const slowest = drives.toSorted((a, b) => rateOf(a, load) - rateOf(b, load))[0]
  if (!slowest) return link
  const ofDisks = rateOf(slowest, load) * drives.reduce((sum, one) => sum + one.share!, 0)
  const ofLink = link.results[load]!.per_second
  if (ofLink >= clearlyBelow * ofDisks) return null
  const volume = rungs.find(one => one.kind === 'volume')!.results[load]!
  const isRefuted = clearlyBelow * volume.per_second > ofLink / link.share!
  if (isRefuted && isSlowerThanMost(slowest, rungs, load)) return null
  const back = rungs.find(one => one.peer === link.to && one.to === link.peer)?.results[load]
  const hasCarriedMore = back !== undefined && ofDisks < clearlyBelow * back.per_second
  return hasCarriedMore && ofLink >= driveSpread * ofDisks ? slowest : link
}

/** Returns the requests per second of the volume at which a drive gets as many as in its own load. */
function rateOf(drive: Rung, load: WriteLoad): number {
  return drive.results[load]!.per_second / drive.share!
}

function isSlowerThanMost(rung: Rung, rungs: readonly Rung[], load: WriteLoad): boolean {
  const others = rungs.filter(one => one.kind === 'drive' && one !== rung && one.share)
  const rates = others.map(one => rateOf(one, load))
  return rates.length === 0 || rateOf(rung, load) < clearlyBelow * median(rates)
}

function driveLimit(rung: Rung, rungs: readonly Rung[], load: WriteLoad): Limit {
  const isOutlier = isSlowerThanMost(rung, rungs, load)
  const drive = isOutlier ? nameOf(rung) : 'the drives'
  if ((rung.results[load]!.flushes?.time_share ?? 0) >= nearCeiling) {
    const next = 'use drives with power-loss protection, or add a log device that has it'
    return { cause: `the flushes of ${drive}`, next }
  }
  const next = isOutlier
    ? `replace that drive, or check its controller and its other users: shoal disk show ${rung.disk}`
    : 'add disks, or use faster ones'
  return { cause: drive, next }
}

function linkLimit({ rung, rate }: Ceiling, ceilings: readonly Ceiling[]): Limit {
  const asSlow = ceilings.filter(one => one.rung.kind === 'link' && clearlyBelow * one.rate <= rate)
  const ends = [rung.peer, rung.to]
  const common = ends.filter(end => asSlow.every(one => [one.rung.peer, one.rung.to].includes(end)))
  const check = 'check the speed and the errors of its ports: shoal peer links'
  if (common.length === 2) {
    const [low, high] = ends.toSorted((a, b) => a! - b!)
    return { cause: `the link between peer ${low} and peer ${high}`, next: check }
  }
  if (common.length === 1) return { cause: `the network port of peer ${common[0]}`, next: check }
  return { cause: 'the network', next: 'use a faster network for replication' }
}

function processorLimit(busy: BusyThread): Limit {
  const { isStarved, next } = threadAdvice(busy)
  return {
    cause: `${isStarved ? 'a busy core' : `the thread ${busy.thread}`} on peer ${busy.peer}`,
    next,
  }
}

function median(values: readonly number[]): number {
  return values.toSorted((a, b) => a - b)[Math.floor(values.length / 2)]!
}
