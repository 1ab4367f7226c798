// The result type of the checks of `shoal doctor`, with its constructors and sort order.

import type { Static } from 'typebox'
import type { CheckSchema } from './schemas.ts'

/** The severity of a result. `note` means that it works, but the operator should be aware of it. */
export type Result = 'ok' | 'note' | 'warn' | 'error'

/** The outcome of one check. `name` identifies the check in `--json` output. */
export type Check = Static<typeof CheckSchema>

/** Creates the result of a check that passed. */
export function ok(name: string, message: string): Check {
  return { name, result: 'ok', message, next: null }
}

/** Creates the result of a check that found something to report. */
export function finding(result: Result, name: string, message: string, next: string): Check {
  return { name, result, message, next }
}

/** Returns the checks with the most severe first, keeping the order of equally severe ones. */
export function sortBySeverity(checks: readonly Check[]): Check[] {
  const ranks: readonly Result[] = ['error', 'warn', 'note', 'ok']
  return [...checks].sort((a, b) => ranks.indexOf(a.result) - ranks.indexOf(b.result))
}
