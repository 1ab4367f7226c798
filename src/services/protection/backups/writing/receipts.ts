// Decides when an upload records its stored parts, so that the next attempt can resume after them. A receipt
// costs two requests, so the parts of a fast upload share one (docs/internals/backups.md).
import type { Clock } from '../../../../common/clock.ts'
import type { PartDigests } from '../format/layout.ts'

/** The receipts of one attempt. */
export class Receipts {
  readonly #clock: Pick<Clock, 'monotonicMs'>
  readonly #delayMs: number
  readonly #write: (parts: PartDigests) => Promise<void>
  #unrecorded: PartDigests = {}
  /** The monotonic time at which the earliest upload of an unrecorded part began. */
  #sinceMs = Infinity
  #hasBegun = false

  /** `write` stores one receipt. That is due once the parts without one have taken `delayMs`. */
  constructor(
    clock: Pick<Clock, 'monotonicMs'>,
    delayMs: number,
    write: (parts: PartDigests) => Promise<void>,
  ) {
    this.#clock = clock
    this.#delayMs = delayMs
    this.#write = write
  }

  /** Runs the `upload` of the part called `name`, and then writes a receipt if one is due. */
  async record(name: string, digest: string, upload: () => Promise<void>): Promise<void> {
    // The first part never waits, so that even very short attempts make progress.
    const startedMs = this.#hasBegun ? this.#clock.monotonicMs() : -Infinity
    this.#hasBegun = true
    await upload()
    this.#unrecorded[name] = digest
    this.#sinceMs = Math.min(this.#sinceMs, startedMs)
    if (this.#clock.monotonicMs() - this.#sinceMs < this.#delayMs) return
    const parts = this.#unrecorded
    this.#unrecorded = {}
    this.#sinceMs = Infinity
    await this.#write(parts)
  }
}
