// Checks what a parser of JSON, TOML or URLs has produced, before other code reads it. These faults are
// valid in those formats, and would otherwise surface as internal errors.
import { ShoalError } from './errors.ts'

/** No input of Shoal has half as many levels. Functions that recurse would overflow the stack. */
export const nestingMax = 32

/**
 * Returns `value`, which errors call `title`.
 * @throws ShoalError `bad_request` if it is nested too deeply, or has a NUL or half of a surrogate pair.
 */
export function checkParsed<T>(value: T, title: string): T {
  const refuse = (fault: string): never => {
    throw new ShoalError('bad_request', `${title} ${fault}`, { next: 'correct the input' })
  }
  const visit = (one: unknown, depth: number): void => {
    if (typeof one === 'string') {
      if (one.includes('\0')) refuse('contains a NUL character')
      if (!one.isWellFormed()) refuse('contains half of a surrogate pair')
    } else if (typeof one === 'object' && one !== null) {
      if (depth === nestingMax) refuse(`is nested more than ${nestingMax} levels deep`)
      const parts = Array.isArray(one) ? one : Object.entries(one).flat()
      for (const part of parts) visit(part, depth + 1)
    }
  }
  visit(value, 0)
  return value
}
