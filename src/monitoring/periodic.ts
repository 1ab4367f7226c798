// Repeats a pass of background work. The alert dispatcher and the recorders own one each.
import type { Clock } from '../common/clock.ts'
import type { Log } from '../common/log.ts'

/**
 * Runs `pass` until the returned function is called. Each pass starts `intervalMs` after the previous
 * one started, or when it ends if that is later. `what` completes "failed to" in the log.
 */
export function runPeriodically(
  { clock, log }: { clock: Clock; log: Log },
  what: string,
  intervalMs: number,
  pass: () => Promise<void>,
): () => void {
  let isStopped = false
  const run = async () => {
    const dueMs = clock.monotonicMs() + intervalMs
    // A failure is expected without a cluster, a leader or a data process.
    await pass().catch(err => log.debug({ err }, `failed to ${what}`))
    if (!isStopped) cancel = clock.after(Math.max(0, dueMs - clock.monotonicMs()), run)
  }
  let cancel = clock.after(intervalMs, run)
  return () => {
    isStopped = true
    cancel()
  }
}
