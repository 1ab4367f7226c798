// Parses the retention of a snapshot or backup schedule, such as `24h,7d,4w`, into retention tiers.
import { formatInterval, parseDuration } from './duration.ts'
import { ShoalError } from './errors.ts'

/** A tier of a retention: the first point of each of `count` periods is kept. */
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
        ...(part![2] === 'm' && { why: 'm means minutes, and mo months of 30 days' }),
        next: 'list the times in ascending order, for example --every 1h --keep 24h,7d,4w',
      })
    }
    const period_ms = index === 0 ? everyMs : Math.max(everyMs, unitMs(part![2]!))
    return { period_ms, count: Math.ceil(spanMs / period_ms) }
  })
}

function unitMs(unit: string): number {
  return parseDuration(unit === 'mo' ? '30d' : `1${unit}`)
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
    next: 'use a longer one; m means minutes, and mo months of 30 days',
  })
}

/** Reverses `parseBackupRetention`, for display. */
export function formatBackupRetention(rules: ReturnType<typeof parseBackupRetention>): string {
  const tiers = rules.tiers.map(one => `${one.count} x ${formatInterval(one.period_ms)}`)
  return [formatInterval(rules.keep_ms), ...tiers].join(', ')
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
