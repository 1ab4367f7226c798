// The retention of snapshots, backups and mirrors (docs/internals/backups.md). It parses a text such as
// `24h,7d,4w` into tiers, and selects the copies that those keep.
import { calendarPeriodAt, monthMs, type Timing } from './calendar.ts'
import { formatInterval, parseDuration } from './duration.ts'
import { ShoalError } from './errors.ts'

/** The number of intact backups that is kept at any age, unless the schedule names another. */
export const defaultKeepMin = 3

/**
 * One tier of a retention rule: it keeps the first snapshot or backup of each of `count` periods.
 */
export interface Tier {
  period_ms: number
  count: number
}

/**
 * Returns one tier per duration. The shortest duration keeps every snapshot; each longer one keeps a
 * snapshot per unit, so `7d` is one for each of seven days.
 * @throws ShoalError `usage`, also for minutes that were probably meant as months.
 */
export function parseRetention(text: string, everyMs: number): Tier[] {
  const parts = text
    .split(',')
    .map(part => part.trim())
    .filter(Boolean)
    .map(part => /^([1-9]\d*)(mo|[smhdw])$/.exec(part))
  if (parts.length === 0 || parts.includes(null)) {
    throw new ShoalError('usage', `invalid retention "${text}"`, {
      next: 'use whole numbers with the units s, m, h, d, w or mo, for example --keep 24h,7d,4w',
    })
  }
  const spansMs = parts.map(part => Number(part![1]) * unitMs(part![2]!))
  return parts.map((part, index) => {
    const spanMs = spansMs[index]!
    if (spanMs < (spansMs[index - 1] ?? everyMs)) {
      const limit = index === 0 ? 'the interval' : parts[index - 1]![0]
      throw new ShoalError('usage', `the retention ${part![0]} is shorter than ${limit}`, {
        ...(part![2] === 'm' && { why: 'm means minutes, and mo months' }),
        next: 'list the times in ascending order, for example --every 1h --keep 24h,7d,4w',
      })
    }
    const period_ms = index === 0 ? everyMs : Math.max(everyMs, unitMs(part![2]!))
    return { period_ms, count: Math.ceil(spanMs / period_ms) }
  })
}

function unitMs(unit: string): number {
  return unit === 'mo' ? monthMs : parseDuration(`1${unit}`)
}

/**
 * Parses the retention of a backup schedule: a single duration, or a list as for `parseRetention`.
 * @throws ShoalError `usage`.
 */
export function parseBackupRetention(
  text: string,
  everyMs: number,
): { keep_ms: number; tiers: { period_ms: number; count: number }[] } {
  if (/,|mo/.test(text)) {
    const [first, ...tiers] = parseRetention(text, everyMs)
    return { keep_ms: first!.period_ms * first!.count, tiers }
  }
  const keep_ms = parseDuration(text)
  if (keep_ms >= everyMs) return { keep_ms, tiers: [] }
  throw new ShoalError('usage', `the retention ${text} is shorter than the interval`, {
    next: 'use a longer one; m means minutes, and mo months',
  })
}

/** Reverses `parseBackupRetention`, for display. */
export function formatBackupRetention(rules: ReturnType<typeof parseBackupRetention>): string {
  const tiers = rules.tiers.map(formatTier)
  return [formatInterval(rules.keep_ms), ...tiers].join(', ')
}

/** Formats a tier, as in `7 x 1d` or `12 x 1mo`. */
export function formatTier({ period_ms, count }: Tier): string {
  return `${count} x ${period_ms === monthMs ? '1mo' : formatInterval(period_ms)}`
}

/** Reverses `parseRetention`, so that a form can show a retention as it is typed. */
export function formatRetention(keep: readonly Tier[]): string {
  const textOf = ({ period_ms, count }: Tier): string => {
    const unit = ['mo', 'w', 'd', 'h', 'm'].find(one => period_ms % unitMs(one) === 0) ?? 's'
    return `${Math.ceil((period_ms * count) / unitMs(unit))}${unit}`
  }
  return keep.map(textOf).join()
}

/** Returns the tiers that cover the same times for a schedule with the interval `everyMs`. */
export function withInterval(keep: readonly Tier[], everyMs: number): Tier[] {
  return keep.map((tier, index) => {
    const period_ms = index === 0 ? everyMs : Math.max(everyMs, tier.period_ms)
    return { period_ms, count: Math.ceil(spanMsOf([tier]) / period_ms) }
  })
}

/** Returns the retention of a volume's own backup schedule as tiers, of which the first keeps everything. */
export function tiersOf(rules: {
  every_ms: number
  keep_ms: number
  tiers?: [period_ms: number, count: number][] | null | undefined
}): Tier[] {
  const { every_ms, keep_ms, tiers } = rules
  const further = (tiers ?? []).map(([period_ms, count]) => ({ period_ms, count }))
  return [{ period_ms: every_ms, count: Math.ceil(keep_ms / every_ms) }, ...further]
}

/** Returns the time in ms that the longest tier covers. */
export function spanMsOf(keep: readonly Tier[]): number {
  return Math.max(...keep.map(one => one.period_ms * one.count))
}

/**
 * Returns the copies in each of the periods that a tier keeps. `copies` are in the order in which they were
 * taken. Only the periods that have one count, so neither a pause nor a wrong clock makes a copy expire.
 * After a correction of the clock, a period can occur twice.
 */
export function periodsKept<T>(
  copies: readonly T[],
  timeOf: (copy: T) => number,
  timing: Timing,
  { period_ms, count }: Tier,
): T[][] {
  const periods: T[][] = []
  let last = Number.NaN
  for (const copy of copies) {
    const period = calendarPeriodAt(timing, timeOf(copy), period_ms)
    if (period === last) periods.at(-1)!.push(copy)
    else periods.push([copy])
    last = period
  }
  return periods.slice(-count)
}

/** Returns the snapshots that a retention keeps. A first tier of the interval keeps all of its periods. */
export function keptSnapshots<T extends { created_ms: number }>(
  snapshots: readonly T[],
  retention: Timing & { keep: readonly Tier[] },
): T[] {
  return retention.keep.flatMap((tier, index) => {
    const keepsAll = index === 0 && tier.period_ms === retention.every_ms
    const periods = periodsKept(snapshots, one => one.created_ms, retention, tier)
    return periods.flatMap(period => (keepsAll ? period : period[0]!))
  })
}

/**
 * Returns the recovery points that a secondary keeps. The sender chooses their number, so no tier keeps all.
 * A tier that is finer than the interval counts intervals, because most of its periods have no point.
 */
export function keptPoints<T extends { created_ms: number }>(
  points: readonly T[],
  retention: Timing & { keep: readonly Tier[] },
): T[] {
  return retention.keep.flatMap(tier => {
    const period_ms = Math.max(tier.period_ms, retention.every_ms)
    const count = Math.ceil(spanMsOf([tier]) / period_ms)
    const periods = periodsKept(points, one => one.created_ms, retention, { period_ms, count })
    return periods.map(period => period[0]!)
  })
}

/** Returns whether `next` might delete what `previous` keeps. */
export function keepsLess(previous: Tier[], next: Tier[]): boolean {
  const covers = (old: Tier, tier: Tier) =>
    old.period_ms % tier.period_ms === 0 && tier.period_ms * tier.count >= old.period_ms * old.count
  return previous.some(old => !next.some(tier => covers(old, tier)))
}

/** Describes the effect on the volumes that a schedule `shortens`, as in "This will ...", if there are any. */
export function describeShortening(shortens: readonly string[]): string | undefined {
  if (shortens.length === 0) return undefined
  const others = shortens.length > 3 ? ` and ${shortens.length - 3} more volumes` : ''
  return `delete older snapshots or backups of ${shortens.slice(0, 3).join(', ')}${others}`
}

/**
 * Returns what the dry run of a schedule has found that needs a confirmation, in words that follow "This
 * will". That is the erasure of the clones which a new schedule of resets selects, or a shorter retention.
 */
export function describeScheduleRisk(plan: {
  reset?: boolean | undefined
  changed: boolean
  volumes: string[]
  shortens: string[]
}): string | undefined {
  if (!plan.reset) return describeShortening(plan.shortens)
  const { changed, volumes } = plan
  if (!changed || volumes.length === 0) return undefined
  const more = volumes.length > 10 ? ` and ${volumes.length - 10} more` : ''
  return `discard all changes of ${volumes.slice(0, 10).join(', ')}${more} in each interval`
}
