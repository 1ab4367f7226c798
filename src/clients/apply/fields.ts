// The types of the values in a cluster file (docs/operating/automation.md). Each one parses what TOML or
// JSON yields into a value that can be compared, and formats such a value so that it parses again.

import { isIPv6 } from 'node:net'
import { isDeepStrictEqual } from 'node:util'
import { formatInterval, parseDuration, parsePositiveDuration } from '../../common/duration.ts'
import { ShoalError } from '../../common/errors.ts'
import { parseHostPort } from '../../common/host-port.ts'
import { checkName } from '../../common/names.ts'
import { parseRetention, type Tier } from '../../common/retention.ts'
import { formatExactSize, parseSize } from '../../common/units.ts'

/** One entry of a cluster file (a TOML table), either as it was read or with its values parsed. */
export type Table = Record<string, unknown>

/** The type of one key. `entry` holds the parsed values of the keys that are declared before it. */
export interface Field<T> {
  /**
   * Converts the value of a key in a cluster file. `entry` is the table that contains the key.
   * @throws ShoalError `usage`.
   */
  parse(raw: unknown, entry: Table): T
  format(value: T, entry: Table): unknown
  /**
   * Whether the cluster never shows the value, as with a secret. It is then neither compared,
   * dumped nor printed.
   */
  isWriteOnly?: boolean
  /** Whether a dump omits the value, because it is valid only in this cluster. */
  isLocal?: boolean
}

/** Returns the error for a value of the wrong type. */
export function expected(what: string): ShoalError {
  return new ShoalError('usage', `expected ${what}`)
}

/** Returns whether `raw` is a TOML table or a JSON object. */
export function isTable(raw: unknown): raw is Table {
  return typeof raw === 'object' && raw !== null && !Array.isArray(raw) && !(raw instanceof Date)
}

/**
 * Returns the type of a key whose value is a string in the file. `parse` converts that string, and
 * `format` restores it.
 */
export function textual<T>(parse: (text: string) => T, format: (value: T) => string): Field<T> {
  return {
    parse: raw => {
      if (typeof raw !== 'string') throw expected('a quoted string')
      return parse(raw)
    },
    format,
  }
}

/** The type of a key whose value is any string. */
export const text = textual(String, String)
/** The type of a key whose value is a size in bytes, written as in `10GiB`. */
export const size = textual(parseSize, formatExactSize)
/** The type of a key whose value is a duration in ms, written as in `1h`. */
export const duration = textual(parsePositiveDuration, formatInterval)
/** The type of a key whose value is a duration, which may be `0s`. */
export const durationOrZero = textual(parseDuration, ms => (ms === 0 ? '0s' : formatInterval(ms)))

/**
 * Returns the type of a key whose value is an IP address with a port, or the word `none`. `usual`
 * is the default port.
 */
export function address(usual: number): Field<string> {
  const withPort = (given: string) => {
    if (given === 'none' || parseHostPort(given)) return given
    return `${isIPv6(given) ? `[${given}]` : given}:${usual}`
  }
  return textual(withPort, String)
}

/** Returns the type of a key whose value is the name of an object of this `kind`. */
export function name(kind: Parameters<typeof checkName>[0]): Field<string> {
  return textual(given => checkName(kind, given), String)
}

/** The type of a key whose value is true or false. */
export const flag: Field<boolean> = {
  parse: raw => {
    if (typeof raw !== 'boolean') throw expected('true or false')
    return raw
  },
  format: value => value,
}

/** Returns the type of a key whose value is a whole number from 1 to `max`. */
export function count(max = Number.MAX_SAFE_INTEGER): Field<number> {
  return {
    parse: raw => {
      if (typeof raw === 'number' && Number.isInteger(raw) && raw >= 1 && raw <= max) return raw
      throw expected(`a whole number from 1${max < Number.MAX_SAFE_INTEGER ? ` to ${max}` : ' on'}`)
    },
    format: value => value,
  }
}

/** Returns the type of a key whose value is one of `options`. */
export function choice<const T extends string | number>(...options: T[]): Field<T> {
  return {
    parse: raw => {
      if (options.includes(raw as T)) return raw as T
      throw expected(`one of ${options.join(', ')}`)
    },
    format: value => value,
  }
}

/**
 * Returns a field like `field` that also accepts `word` and parses it as null, which TOML cannot
 * express.
 */
export function orNone<T>(field: Field<T>, word = 'none'): Field<T | null> {
  return {
    parse: (raw, entry) => (raw === word ? null : field.parse(raw, entry)),
    format: (value, entry) => (value === null ? word : field.format(value, entry)),
  }
}

/**
 * Returns the type of a key whose value is a list in which the order does not matter. The parsed
 * list is sorted.
 */
export function set<T extends string>(item: Field<T>): Field<T[]> {
  return {
    parse: (raw, entry) => {
      if (!Array.isArray(raw)) throw expected('a list, such as ["a", "b"]')
      return [...new Set(raw.map(one => item.parse(one, entry)))].sort()
    },
    format: value => value,
  }
}

/** Returns the type of a key whose value is a table with values of the type `item`. */
export function table<T>(item: Field<T>): Field<Record<string, T>> {
  return {
    parse: (raw, entry) => {
      if (!isTable(raw)) throw expected('a table, such as { key = value }')
      return Object.fromEntries(
        Object.entries(raw).map(([key, one]) => [key, item.parse(one, entry)]),
      )
    },
    format: value => value,
  }
}

/** Returns `field` with `isWriteOnly` set, so that a dump omits it. */
export function writeOnly<T>(field: Field<T>): Field<T> {
  return { ...field, isWriteOnly: true }
}

/** Returns `field` with `isLocal` set. */
export function local<T>(field: Field<T>): Field<T> {
  return { ...field, isLocal: true }
}

/**
 * The retention of a schedule whose interval is the key `every`, written as for `--keep`. The API can
 * create tiers that this text cannot express. They are a list such as `[{ period = "2h", count = 3 }]`.
 */
export const retention: Field<Tier[]> = {
  parse: (raw, entry) => {
    if (typeof entry.every !== 'number') throw expected('the key "every" in the same entry')
    if (!Array.isArray(raw)) return parseRetention(text.parse(raw, entry), entry.every)
    return raw.map(tier => ({
      period_ms: duration.parse(tier?.period, entry),
      count: count().parse(tier?.count, entry),
    }))
  },
  format: (tiers, entry) => {
    const written = tiers.map((tier, index) => formatTier(tier, index === 0)).join()
    if (parsesTo(written, entry.every as number, tiers)) return written
    return tiers.map(tier => ({ period: formatInterval(tier.period_ms), count: tier.count }))
  },
}

function formatTier({ period_ms, count }: Tier, isFirst: boolean): string {
  const unit = /^1([a-z])$/.exec(formatInterval(period_ms))?.[1]
  if (unit) return `${count}${unit}`
  const isMonthly = !isFirst && formatInterval(period_ms) === '30d'
  return isMonthly ? `${count}mo` : formatInterval(period_ms * count)
}

function parsesTo(written: string, everyMs: number, tiers: Tier[]): boolean {
  try {
    return isDeepStrictEqual(parseRetention(written, everyMs), tiers)
  } catch {
    return false
  }
}
