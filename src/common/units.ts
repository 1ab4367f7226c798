// Parses and formats sizes for the command line and shoal.toml. `GiB` and `G` both mean 2^30. `GB`
// is rejected, because it could also mean 10^9.
import { ShoalError } from './errors.ts'

const prefixes = ['', 'K', 'M', 'G', 'T', 'P'] as const
const sizePattern = /^(\d+)(?:\.(\d{1,9}))?\s*([KMGTP]?)(iB|B|)$/i

/**
 * Parses a size such as `10GiB`, `1.5T`, `4096` or `512B` into bytes.
 * @throws ShoalError `usage` if the text is malformed, ambiguous, too large, or not a whole number
 *   of bytes.
 */
export function parseSize(text: string): number {
  const match = sizePattern.exec(text.trim())
  if (!match) throw badSize(text, 'use a number and a unit, for example 10GiB')
  const [, whole = '', fraction = '', prefix = '', suffix = ''] = match
  const power = prefixes.indexOf(prefix.toUpperCase() as (typeof prefixes)[number])
  if (power > 0 && suffix.toUpperCase() === 'B') {
    const unit = `${prefix.toUpperCase()}iB`
    throw badSize(
      text,
      `${prefix.toUpperCase()}B is ambiguous; use ${text.replace(/[a-z]+$/i, unit)}`,
    )
  }
  if (power === 0 && suffix.toUpperCase() === 'IB') throw badSize(text, 'use KiB, MiB, GiB or TiB')
  const scale = 10n ** BigInt(fraction.length)
  const scaled = (BigInt(whole) * scale + BigInt(fraction || '0')) * 1024n ** BigInt(power)
  if (scaled % scale !== 0n) throw badSize(text, 'use a whole number of bytes')
  const bytes = scaled / scale
  if (bytes > BigInt(Number.MAX_SAFE_INTEGER)) throw badSize(text, 'the maximum size is 8PiB')
  return Number(bytes)
}

/** Formats bytes with a binary unit and about three significant digits: `1GiB`, `1.15GiB`. */
export function formatSize(bytes: number): string {
  let power = 0
  let value = bytes
  while (value >= 1024 && power < prefixes.length - 1) {
    value /= 1024
    power++
  }
  if (power === 0) return `${bytes}B`
  const digits = value >= 100 ? 0 : value >= 10 ? 1 : 2
  return `${Number(value.toFixed(digits))}${prefixes[power]}iB`
}

/** Formats bytes so that `parseSize` returns the same number. Use it for a size to be typed. */
export function formatExactSize(bytes: number): string {
  const power = prefixes.findLastIndex((_, at) => bytes >= 1024 ** at && bytes % 1024 ** at === 0)
  return power > 0 ? `${bytes / 1024 ** power}${prefixes[power]}iB` : `${bytes}B`
}

/**
 * Parses a size, or an increment such as `+10GiB`, which is added to the bytes that `current` returns.
 * Throws like `parseSize`.
 */
export async function parseNewSize(text: string, current: () => Promise<number>): Promise<number> {
  return text.startsWith('+') ? parseSize(text.slice(1)) + (await current()) : parseSize(text)
}

function badSize(text: string, hint: string): ShoalError {
  return new ShoalError('usage', `invalid size "${text}"`, { next: hint })
}
