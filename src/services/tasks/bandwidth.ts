// Shares limits of bandwidth among the jobs of one peer (docs/internals/backups.md). All jobs under one
// limit run on the same peer, so this bounds their sum in the whole cluster.
import { type Clock, sleep } from '../../common/clock.ts'

/** A rate in bytes per second. The jobs that name the same `key` share it. */
export interface Limit {
  key: string
  rate: number
}

interface Request {
  limits: readonly Limit[]
  /** Returns the place of its job among the running ones. The lowest goes first. */
  rank: () => number
}

/**
 * How soon a job that waits for bandwidth checks again after it has let a more urgent one go first.
 */
const recheckMs = 50

/**
 * Paces jobs to their bandwidth limits. It tracks until when each limit is used up, and the
 * requests that wait for it.
 */
export class Bandwidth {
  readonly #clock: Clock
  /** For each bandwidth limit, by its key, the monotonic time until which it is used up. */
  readonly #usedUntilMs = new Map<string, number>()
  readonly #waiting = new Set<Request>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /**
   * Waits until all limits of `request` are free, and uses them for as long as `bytes` take.
   * @throws The reason of `signal` when that aborts.
   */
  async use(request: Request, bytes: number, signal: AbortSignal): Promise<void> {
    this.#waiting.add(request)
    try {
      for (let waitMs = this.#waitMs(request); waitMs > 0; waitMs = this.#waitMs(request)) {
        await sleep(waitMs, signal)
        signal.throwIfAborted()
      }
    } finally {
      this.#waiting.delete(request)
    }
    const nowMs = this.#clock.monotonicMs()
    for (const [key, untilMs] of this.#usedUntilMs)
      if (untilMs <= nowMs) this.#usedUntilMs.delete(key)
    for (const { key, rate } of request.limits)
      this.#usedUntilMs.set(key, nowMs + (bytes / rate) * 1_000)
  }

  #waitMs(request: Request): number {
    const usedMs = this.#usedForMs(request)
    if (usedMs > 0) return Math.ceil(usedMs)
    const sharesLimit = (other: Request) =>
      other.limits.some(one => request.limits.some(({ key }) => key === one.key))
    // A job that waits for another of its limits must not keep this one idle.
    const goesFirst = (other: Request) =>
      other.rank() < request.rank() && sharesLimit(other) && this.#usedForMs(other) <= 0
    return [...this.#waiting].some(goesFirst) ? recheckMs : 0
  }

  #usedForMs({ limits }: Request): number {
    const untilMs = Math.max(...limits.map(one => this.#usedUntilMs.get(one.key) ?? -Infinity))
    return untilMs - this.#clock.monotonicMs()
  }
}
