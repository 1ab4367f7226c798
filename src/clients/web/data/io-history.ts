// The I/O samples of the last minutes, from which the live charts are drawn. They begin when the
// operator signs in; the longer ranges come from the cluster's recording.
import type { Reply } from '../../../api/contract.ts'

/** One measurement of the whole cluster. */
export type Stats = Reply<'stats.show'>
/** The client I/O of the cluster, a peer or a volume. */
export type Io = Stats['total']

/** The age after which a sample is dropped. */
export const historyMs = 5 * 60_000

/** A bounded series of samples. A sample of null is a gap, which is not the same as no I/O. */
export class IoHistory {
  readonly #intervalMs: number
  #samples: { timeMs: number; stats: Stats | null }[] = []

  /** Creates an empty history. `intervalMs` is the expected time between two samples. */
  constructor(intervalMs: number) {
    this.#intervalMs = intervalMs
  }

  /** The newest sample, or null if it failed or there is none. */
  get latest(): Stats | null {
    return this.#samples.at(-1)?.stats ?? null
  }

  /** Adds a sample at the Unix time `timeMs`. One that is much too late follows a gap. */
  add(timeMs: number, stats: Stats | null): void {
    // The second condition keeps the series in order if the clock is set back.
    this.#samples = this.#samples.filter(
      one => one.timeMs > timeMs - historyMs && one.timeMs < timeMs,
    )
    const lastMs = this.#samples.at(-1)?.timeMs ?? timeMs
    if (timeMs - lastMs > 4 * this.#intervalMs)
      this.#samples.push({ timeMs: lastMs + this.#intervalMs, stats: null })
    this.#samples.push({ timeMs, stats })
  }

  /** All samples, oldest first. */
  get samples(): readonly { timeMs: number; stats: Stats | null }[] {
    return this.#samples
  }
}
