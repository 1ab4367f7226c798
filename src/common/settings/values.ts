// The types of the values of settings. Each has one text form for all clients, and a schema for the API.
import { ShoalError } from '../errors.ts'
import { parseOvercommit, parseSnapshotLimit } from '../space-limits.ts'
import { formatExactSize, parseSize } from '../units.ts'

/**
 * Describes how the values of a setting are parsed and formatted. They are compared with `===`, so
 * none may be an object.
 */
export interface ValueType<T> {
  /**
   * Parses the text of a setting. `name` is what the client calls the setting, for the error
   * message.
   * @throws ShoalError `usage`.
   */
  parse(text: string, name: string): T
  /** Returns the value as a cluster file has it. `parse` accepts the text of that. */
  format(value: T): string | number | boolean
  /** Returns the one form that is stored, where `schema` admits several. @throws ShoalError `usage`. */
  canonical?(value: T): T
  /** The JSON Schema of the value in the API. */
  schema: object
  /**
   * The word that stands for the value in a help text, such as `SIZE`. An on/off setting has none.
   */
  placeholder?: string
}

/** The type of a setting that is either on or off. */
export const onOrOff: ValueType<boolean> = {
  parse: (text, name) => {
    if (text === 'true' || text === 'false') return text === 'true'
    throw new ShoalError('usage', `invalid ${name} "${text}"`, { next: 'use true or false' })
  },
  format: value => value,
  schema: { type: 'boolean' },
}

/** Returns the type of a setting that is a whole number from `minimum` to `maximum`. */
export function wholeNumber(minimum: number, maximum: number): ValueType<number> {
  return {
    parse: (text, name) => {
      const value = /^\d+$/.test(text) ? Number(text) : Number.NaN
      if (value >= minimum && value <= maximum) return value
      throw new ShoalError('usage', `invalid ${name} "${text}"`, {
        next: `use a number from ${minimum} to ${maximum}`,
      })
    },
    format: value => value,
    schema: { type: 'integer', minimum, maximum },
    placeholder: 'NUMBER',
  }
}

function orNull(schema: object): object {
  return { anyOf: [schema, { type: 'null' }] }
}

function limit(
  placeholder: string,
  example: string,
  toNumber: (text: string) => number,
  format: (value: number) => string | number,
): ValueType<number | null> {
  return {
    parse: (text, name) => {
      if (text === 'none') return null
      const value = toNumber(text)
      if (Number.isSafeInteger(value) && value > 0) return value
      throw new ShoalError('usage', `invalid ${name} "${text}"`, {
        why: 'a limit is a whole number above zero',
        next: `use a value such as ${example}, or none to remove the limit`,
      })
    },
    format: value => (value === null ? 'none' : format(value)),
    schema: orNull({ type: 'integer', minimum: 1 }),
    placeholder: `${placeholder}|none`,
  }
}

/** The type of a setting that limits a count. Null means no limit. */
export const countLimit = limit('COUNT', '5000', Number, value => value)

/** The type of a setting that limits a size in bytes. Null means no limit. */
export const sizeLimit = limit('SIZE', '100GiB', parseSize, formatExactSize)

/** The type of a setting that limits a rate in bytes per second. Null means no limit. */
export const rateLimit = limit(
  'SIZE',
  '200MiB',
  text => parseSize(text.replace(/\/s$/, '')),
  formatExactSize,
)

/**
 * The type of a setting that limits space, in the form that `parseSnapshotLimit` returns. Null
 * means no limit.
 */
export const spaceLimit: ValueType<string | null> = {
  parse: parseSnapshotLimit,
  format: value => value ?? 'none',
  canonical: value => (value === null ? null : parseSnapshotLimit(value)),
  schema: orNull({ type: 'string', maxLength: 32 }),
  placeholder: 'SIZE|PERCENT%|none',
}

/** The type of a setting that limits a ratio. Null means no limit. */
export const ratioLimit: ValueType<number | null> = {
  parse: parseOvercommit,
  format: value => value ?? 'none',
  schema: orNull({ type: 'number', exclusiveMinimum: 0, maximum: 1e6 }),
  placeholder: 'RATIO|none',
}
