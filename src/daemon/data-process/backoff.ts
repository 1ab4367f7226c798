// When to start something again that ended: at once the first time, then ever later, and at once
// again after it has served for a while.

export interface BackoffLimits {
  firstMs: number
  maxMs: number
  /** Having served this long, it counts as healthy. */
  healthyMs: number
}

/** Volumes stand still meanwhile: only what ends at once, again and again, is held back. */
export const dataBackoff: BackoffLimits = { firstMs: 100, maxMs: 10_000, healthyMs: 2_000 }

export class Backoff {
  readonly #limits: BackoffLimits
  #failures = 0

  constructor(limits: BackoffLimits) {
    this.#limits = limits
  }

  /** It ended, having served for `servedMs`: how long to wait before the next start. */
  ended(servedMs: number): number {
    if (servedMs >= this.#limits.healthyMs) this.#failures = 0
    const failures = this.#failures++
    if (failures === 0) return 0
    return Math.min(this.#limits.firstMs * 2 ** (failures - 1), this.#limits.maxMs)
  }
}
