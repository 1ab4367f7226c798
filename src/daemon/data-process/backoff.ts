// Exponential backoff for restarting a process. The first restart is immediate, later ones wait
// longer each time, and a sufficiently long run resets the delay. `DataLink` uses it for the data
// process.

/** Parameters of a backoff. The delay starts at `firstMs` and doubles up to `maxMs`. */
export interface BackoffLimits {
  firstMs: number
  maxMs: number
  /** A run of at least this length resets the backoff. */
  healthyMs: number
}

/** I/O stalls until the restart, so only a process in a crash loop is delayed. */
export const dataBackoff: BackoffLimits = { firstMs: 100, maxMs: 10_000, healthyMs: 2_000 }

/** Counts consecutive short runs of one process. */
export class Backoff {
  readonly #limits: BackoffLimits
  #failures = 0

  constructor(limits: BackoffLimits) {
    this.#limits = limits
  }

  /** Records a run that lasted `servedMs`, and returns the delay before the restart in ms. */
  ended(servedMs: number): number {
    if (servedMs >= this.#limits.healthyMs) this.#failures = 0
    const failures = this.#failures++
    if (failures === 0) return 0
    return Math.min(this.#limits.firstMs * 2 ** (failures - 1), this.#limits.maxMs)
  }
}
