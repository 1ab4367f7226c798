// The exponential backoff of the control plane. The caller counts the failures, because some counts
// are in the cluster state and others in memory.

/** A delay that starts at `firstMs` and doubles with each consecutive failure, up to `maxMs`. */
export class Backoff {
  readonly firstMs: number
  readonly maxMs: number

  constructor(firstMs: number, maxMs: number) {
    this.firstMs = firstMs
    this.maxMs = maxMs
  }

  /** Returns the delay in ms after this many consecutive failures, which is 0 without any. */
  delayMs(failures: number): number {
    return failures < 1 ? 0 : Math.min(this.firstMs * 2 ** (failures - 1), this.maxMs)
  }
}
