// Runs a recurring action beside a piece of work, such as the report of its progress.
import { sleep } from './clock.ts'

/** Calls `tick` every `ms` while `work` runs, never twice at once, and ignores its failures. */
export async function whileTicking<T>(
  ms: number,
  tick: () => Promise<unknown>,
  work: () => Promise<T>,
): Promise<T> {
  const ended = new AbortController()
  const ticks = async () => {
    while (!ended.signal.aborted) {
      await sleep(ms, ended.signal)
      if (!ended.signal.aborted) await tick().catch(() => undefined)
    }
  }
  const ticking = ticks()
  try {
    return await work()
  } finally {
    ended.abort()
    await ticking
  }
}
