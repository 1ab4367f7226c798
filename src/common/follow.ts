// The one way in which a command waits for background work, and shows its progress. The work belongs to the
// cluster, so interrupting the command does not affect it.
import { sleep } from './clock.ts'
import { type ErrorCode, isErrorCode, ShoalError } from './errors.ts'
import { Progress } from './text/progress.ts'

/** The first polls come quickly, because most work is short. */
const pollMs = { first: 25, max: 500 }

/** What is shown of unfinished work. */
export interface Sighting {
  /** A new label begins a new bar. Null hides the bar. */
  label: string | null
  /** The unit is bytes by default. A total of 0 shows no bar, and null one without an end. */
  progress?: { done: number; total: number | null; unit?: string } | null | undefined
  /** Why the work does not advance. */
  stall?: string | null | undefined
}

/**
 * Calls `read` until `describe` returns null for its result, and returns that result. `note` receives each
 * new reason for a stall. To give up, either function throws.
 */
export async function follow<T>(
  read: () => Promise<T>,
  describe: (value: T) => Sighting | null,
  note: ((text: string) => void) | null = null,
): Promise<T> {
  let shown: { label: string; bar: Progress; total: number | null } | undefined
  let noted: Sighting['stall']
  for (let delayMs = pollMs.first; ; delayMs = Math.min(2 * delayMs, pollMs.max)) {
    const value = await read()
    const sighting = describe(value)
    if (shown && shown.label !== sighting?.label && !sighting?.stall) {
      if (shown.total !== null) shown.bar.update(shown.total, shown.total)
      shown = undefined
    }
    if (!sighting) return value
    const { label, progress, stall } = sighting
    if (stall && stall !== noted) note?.(stall)
    noted = stall
    if (label !== null && progress && progress.total !== 0) {
      const { done, total, unit = 'bytes' } = progress
      const bar = shown?.bar ?? new Progress(label, unit === 'bytes' ? 'bytes' : 'items')
      shown = { label, bar, total }
      bar.update(Math.min(done, (total ?? Infinity) - 1), total)
    }
    await sleep(delayMs)
  }
}

/** Returns the error for a command that does not wait for the next attempt of the `work`. */
export function attemptError(
  { code, message, next }: { code: string; message: string; next: string | null },
  work = 'job',
): ShoalError {
  const known: ErrorCode = isErrorCode(code) ? code : 'io'
  const why = `this attempt has failed; the ${work} retries in the background`
  return new ShoalError(known, message, { why, next })
}
