// Repeats a call while it fails with an error that is expected to pass, such as a busy device.
import { poll } from './clock.ts'
import { type ErrorCode, ShoalError } from './errors.ts'

/** How long to wait for a transient user, such as udev or a container that is exiting. */
const settleMs = 5_000
const retryMs = 200

/** Repeats `call` for up to `timeoutMs` while it fails with one of `codes`. */
export async function retry<T>(
  codes: ErrorCode | ErrorCode[],
  call: () => Promise<T>,
  timeoutMs = settleMs,
  intervalMs = retryMs,
): Promise<T> {
  let last: unknown
  const done = await poll(timeoutMs, intervalMs, async () => {
    try {
      return { result: await call() }
    } catch (thrown) {
      if (!(thrown instanceof ShoalError) || ![codes].flat().includes(thrown.code)) throw thrown
      last = thrown
      return undefined
    }
  })
  if (!done) throw last
  return done.result
}
