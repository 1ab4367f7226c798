// The errors of the placement module. Invalid input raises a `PlacementError` with a stable code; a
// violated invariant raises a plain `Error`.

/** Identifies what is invalid. The CLI reports it as `data.placement_code`. */
export type PlacementErrorCode =
  | 'bad_input'
  | 'bad_id'
  | 'duplicate_disk'
  | 'unknown_disk'
  | 'too_many_disks'
  | 'unknown_field'
  | 'bad_weight'
  | 'bad_state'
  | 'bad_fill'
  | 'not_a_tree'
  | 'duplicate_policy'
  | 'unknown_policy'
  | 'bad_policy'
  | 'bad_domain'
  | 'bad_pg_count'
  | 'pg_count_shrinks'
  | 'bad_table'
  | 'bad_limits'

/** An invalid topology, policy, table or limit. `hint` suggests how to correct it. */
export class PlacementError extends Error {
  static readonly errorName = 'PlacementError'
  readonly code: PlacementErrorCode
  readonly hint: string

  constructor(code: PlacementErrorCode, message: string, hint: string) {
    super(message)
    this.name = PlacementError.errorName
    this.code = code
    this.hint = hint
  }
}

/** Asserts an internal invariant. A failure is a bug in this module, not an input error. */
export function invariant(holds: boolean, what: string): asserts holds {
  if (!holds) throw new Error(`placement invariant violated: ${what}`)
}

/**
 * Formats an input value for a message. Strings are quoted, so "5" differs from 5, and truncated.
 */
export function formatValue(value: unknown): string {
  const isPlain = typeof value !== 'object' || value === null
  if (isPlain && typeof value !== 'string') return String(value)
  const text = isPlain ? JSON.stringify(value) : Array.isArray(value) ? 'a list' : 'an object'
  return text.length <= FORMATTED_LENGTH_MAX ? text : `${text.slice(0, FORMATTED_LENGTH_MAX)}...`
}

const FORMATTED_LENGTH_MAX = 80
