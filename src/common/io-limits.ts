// The I/O limits of volumes and policies: their text forms, and how changes and defaults apply.
import { ShoalError } from './errors.ts'
import { formatSize, parseSize } from './units.ts'

/** Requests and bytes per second; null where there is no limit. */
export interface IoLimits {
  iops_max: number | null
  bandwidth_max: number | null
}

/** Null removes a limit, and one that is not named stays. */
export type LimitChanges = Partial<IoLimits>

/** The option names that the CLI and the Docker plugin share. */
export type LimitOptions = Partial<Record<'iops-max' | 'bandwidth-max', string | undefined>>

/**
 * Returns the changes that the options name, or null if they name none.
 * @throws ShoalError `usage` unless each value is `none` or above zero.
 */
export function parseLimits(options: LimitOptions): LimitChanges | null {
  const { 'iops-max': iops, 'bandwidth-max': bandwidth } = options
  const changes: LimitChanges = {}
  if (iops !== undefined) changes.iops_max = parseLimit('iops-max', iops, '5000', Number)
  if (bandwidth !== undefined)
    changes.bandwidth_max = parseLimit('bandwidth-max', bandwidth, '200MiB', parseRate)
  return Object.keys(changes).length > 0 ? changes : null
}

function parseRate(text: string): number {
  return parseSize(text.replace(/\/s$/, ''))
}

function parseLimit(name: string, text: string, example: string, parse: (text: string) => number) {
  if (text === 'none') return null
  const limit = parse(text)
  if (Number.isSafeInteger(limit) && limit > 0) return limit
  throw new ShoalError('usage', `invalid ${name} "${text}"`, {
    why: 'a limit is a whole number above zero',
    next: `use a value such as ${example}, or none to remove the limit`,
  })
}

/** Returns the limits in force for a volume: each is its own, or else that of its policy. */
export function limitsInForce(own?: IoLimits, defaults?: IoLimits): IoLimits {
  return {
    iops_max: own?.iops_max ?? defaults?.iops_max ?? null,
    bandwidth_max: own?.bandwidth_max ?? defaults?.bandwidth_max ?? null,
  }
}

/** Returns whether `changes` would raise or remove one of the limits `current`. */
export function raisesLimits(current: IoLimits, changes: LimitChanges): boolean {
  return (['iops_max', 'bandwidth_max'] as const).some(key => {
    const [limit, wanted] = [current[key], changes[key]]
    return limit !== null && wanted !== undefined && (wanted === null || wanted > limit)
  })
}

/** Returns text such as `5000 IOPS, 200MiB/s`, which is empty if there is no limit. */
export function formatLimits({ iops_max, bandwidth_max }: IoLimits): string {
  const parts = [iops_max && `${iops_max} IOPS`, bandwidth_max && `${formatSize(bandwidth_max)}/s`]
  return parts.filter(Boolean).join(', ')
}
