// Parses the retention of a snapshot schedule, such as `24h,7d,4w`, into retention tiers.
import { parseDuration } from './duration.ts'
import { ShoalError } from './errors.ts'

/**
 * Returns one tier per duration. The shortest duration keeps every snapshot; each longer one keeps a
 * snapshot per unit, so `7d` is one for each of seven days.
 * @throws ShoalError `usage`, also for minutes that were probably meant as months.
 */
export function parseRetention(
  text: string,
  everyMs: number,
): { period_ms: number; count: number }[] {
  const parts = text
    .split(',')
    .map(part => part.trim())
    .filter(Boolean)
    .map(part => /^([1-9]\d*)([smhdw])$/.exec(part))
  if (parts.length === 0 || parts.includes(null)) {
    throw new ShoalError('usage', `invalid retention "${text}"`, {
      next: 'use whole numbers with the units s, m, h, d or w, for example --keep 24h,7d,4w',
    })
  }
  const spansMs = parts.map(part => parseDuration(part![0]))
  return parts.map((part, index) => {
    const spanMs = spansMs[index]!
    if (spanMs < (spansMs[index - 1] ?? everyMs)) {
      const limit = index === 0 ? 'the interval' : parts[index - 1]![0]
      throw new ShoalError('usage', `the retention ${part![0]} is shorter than ${limit}`, {
        ...(part![2] === 'm' && { why: 'm means minutes; give months in weeks, as in 52w' }),
        next: 'list the times in ascending order, for example --every 1h --keep 24h,7d,4w',
      })
    }
    const period_ms = index === 0 ? everyMs : Math.max(everyMs, parseDuration(`1${part![2]}`))
    return { period_ms, count: Math.ceil(spanMs / period_ms) }
  })
}
