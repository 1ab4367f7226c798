// Parses the `--keep` flag of a snapshot schedule, such as `24h,7d,4w`, into retention tiers.
import type { Reply } from '../../api/contract.ts'
import { parseDuration } from '../../common/duration.ts'
import { ShoalError } from '../../common/errors.ts'
import { parseNames } from './lists.ts'

/**
 * Returns one tier per duration. The shortest duration keeps every snapshot; each longer one keeps a
 * snapshot per unit, so `7d` is one for each of seven days.
 * @throws ShoalError `usage`.
 */
export function parseRetention(text: string, everyMs: number): Reply<'schedule.add'>['keep'] {
  const parts = parseNames(text).map(part => /^([1-9]\d*)([smhdw])$/.exec(part))
  if (parts.length === 0 || parts.includes(null)) {
    throw new ShoalError('usage', `invalid retention "${text}"`, {
      next: 'use whole numbers with the units s, m, h, d or w, for example --keep 24h,7d,4w',
    })
  }
  return parts
    .map(part => ({ spanMs: parseDuration(part![0]), unitMs: parseDuration(`1${part![2]}`) }))
    .sort((a, b) => a.spanMs - b.spanMs)
    .map(({ spanMs, unitMs }, index) => {
      const period_ms = index === 0 ? everyMs : Math.max(everyMs, unitMs)
      return { period_ms, count: Math.ceil(spanMs / period_ms) }
    })
}
