// Parses the `--max-per` flag of the policy commands, such as `peer=1,rack=2`.
import { ShoalError } from '../../common/errors.ts'
import { parsePairs } from './lists.ts'

/** The failure domain levels, smallest first. */
export const domains = ['disk', 'peer', 'rack', 'zone'] as const

/**
 * Returns the maximum number of replicas per domain, by level. `none` means no limits.
 * @throws ShoalError `usage` for an unknown level or a count outside 1 to 99.
 */
export function parseDomainLimits(text: string): Record<string, number> {
  if (text === 'none') return {}
  const limits: Record<string, number> = {}
  for (const [domain, count] of parsePairs(text, domains)) {
    limits[domain] = Number(count)
    if (!/^\d{1,2}$/.test(count) || limits[domain] === 0)
      throw new ShoalError('usage', `invalid limit "${count}"`, {
        next: 'use a count from 1 to 99, for example rack=2',
      })
  }
  return limits
}
