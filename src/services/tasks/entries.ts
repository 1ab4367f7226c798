// Lets a step work through a list, so that one entry that fails does not keep the others from being done.

import { isOutage, ShoalError } from '../../common/errors.ts'

/** The most failures that the error of a list names. */
const namedMax = 5

/**
 * Calls `work` for each entry, and continues after one that fails. Only an outage, a bug or `signal` ends
 * the list early.
 * @throws The first error that advises a repetition, so that the step is repeated. Otherwise a ShoalError
 *   that names the entries which have failed.
 */
export async function forEachEntry<T extends { name: string }>(
  entries: readonly T[],
  signal: AbortSignal,
  work: (entry: T, position: number) => Promise<unknown>,
): Promise<void> {
  const failures: { name: string; error: ShoalError }[] = []
  for (const [position, entry] of entries.entries()) {
    signal.throwIfAborted()
    try {
      await work(entry, position)
    } catch (error) {
      if (!(error instanceof ShoalError) || error.code === 'internal' || isOutage(error))
        throw error
      failures.push({ name: entry.name, error })
    }
  }
  const [first] = failures
  if (!first) return
  const passing = failures.find(({ error }) => error.data?.repeat_advised)
  if (passing || failures.length === 1) throw (passing ?? first).error
  const reasons = failures.slice(0, namedMax).map(({ name, error }) => `${name}: ${error.message}`)
  const message = `${first.error.message}, and ${failures.length - 1} more have failed`
  throw new ShoalError(first.error.code, message, {
    why: reasons.join('; '),
    next: first.error.next,
  })
}
