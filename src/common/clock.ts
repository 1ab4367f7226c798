// Time and timers. This is the only module that reads the clock or sets a timer; other modules take
// a `Clock`, so that tests can control time.
import { uptime } from 'node:os'

/** A source of time and timers. All values are in milliseconds. */
export interface Clock {
  /** Wall-clock time since the Unix epoch, for display and expiry dates. */
  nowMs(): number
  /** Monotonic time, for measuring intervals. */
  monotonicMs(): number
  /**
   * Runs `call` once after `ms` and returns a function that cancels the timer. A pending timer does
   * not keep the process alive.
   */
  after(ms: number, call: () => void): () => void
}

/** The operating system's clock. */
export const systemClock: Clock = {
  nowMs: () => Date.now(),
  monotonicMs: () => performance.now(),
  after: (ms, call) => {
    const timer = setTimeout(call, ms)
    timer.unref()
    return () => clearTimeout(timer)
  },
}

/** Returns the milliseconds since the machine has booted, which its processes can compare. */
export function uptimeMs(): number {
  return Math.round(uptime() * 1_000)
}

/**
 * Resolves after `ms`, or early when `signal` aborts. Unlike `Clock.after`, it keeps the process
 * alive.
 */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise(resolve => {
    const end = () => {
      clearTimeout(timer)
      signal?.removeEventListener('abort', end)
      resolve()
    }
    const timer = setTimeout(end, ms)
    signal?.addEventListener('abort', end)
  })
}

/**
 * Calls `probe` every `intervalMs` until it returns a value other than undefined, and returns that
 * value. Returns undefined after `timeoutMs`. The probe runs at least once.
 */
export async function poll<T>(
  timeoutMs: number,
  intervalMs: number,
  probe: () => Promise<T | undefined> | T | undefined,
): Promise<T | undefined> {
  const deadline = performance.now() + timeoutMs
  for (;;) {
    const result = await probe()
    if (result !== undefined) return result
    if (performance.now() >= deadline) return undefined
    await sleep(intervalMs)
  }
}
