// Waits for a condition in a test, with the hang guard as the only time limit.
import { poll } from '../../src/common/clock.ts'
import { hangGuardMs } from './hang-guard.ts'

/** Polls `isTrue` until it holds. An exception counts as false. `what` names the condition. */
export async function until(what: string, isTrue: () => boolean | Promise<boolean>): Promise<void> {
  let lastError: unknown
  const holds = await poll(hangGuardMs, 100, async () => {
    try {
      return (await isTrue()) || undefined
    } catch (thrown) {
      lastError = thrown
      return undefined
    }
  })
  if (!holds) throw new Error(`timed out waiting for ${what}`, { cause: lastError })
}
