// Parses the limits on space, for the command line, the API and the console.
import { ShoalError } from './errors.ts'
import { formatExactSize, parseSize } from './units.ts'

/**
 * Parses a limit on the space of a volume's snapshots: a size, a percentage of the volume's size such as
 * `50%`, or `none`. Returns its canonical text, or null for `none`.
 * @throws ShoalError `usage`.
 */
export function parseSnapshotLimit(text: string): string | null {
  if (text === 'none') return null
  if (/^[1-9]\d{0,5}%$/.test(text)) return text
  const bytes = /^\d.*[a-z]$/i.test(text) ? parseSize(text) : 0
  if (bytes > 0) return formatExactSize(bytes)
  throw new ShoalError('usage', `invalid limit on snapshot space "${text}"`, {
    next: 'use a size such as 100GiB, a part of the size of the volume such as 50%, or none',
  })
}

/** Returns the bytes of a canonical limit for a volume of `size` bytes. */
export function snapshotLimitBytes(limit: string, size: number): number {
  return limit.endsWith('%')
    ? Math.floor((size * Number(limit.slice(0, -1))) / 100)
    : parseSize(limit)
}

/** Parses a limit on overcommitment: a ratio such as `2.5`, or `none`. @throws ShoalError `usage`. */
export function parseOvercommit(text: string): number | null {
  if (text === 'none') return null
  if (/^\d{1,6}(\.\d+)?$/.test(text) && Number(text) > 0) return Number(text)
  throw new ShoalError('usage', `invalid limit on overcommitment "${text}"`, {
    next: 'use a ratio such as 2, by which the volumes may exceed the disks, or none',
  })
}
