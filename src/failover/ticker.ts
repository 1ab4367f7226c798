// Repeats a pass, and runs it early on request. The agent and the coordinator use one for each loop.
import type { Clock } from '../common/clock.ts'
import type { Log } from '../common/log.ts'

/** The shortest time between two passes, so that a burst of changes costs few of them. */
const pauseMsMin = 50

/** Owns the timer of one loop. Its passes never overlap. */
export class Ticker {
  readonly #init: { clock: Clock; log: Log }
  readonly #intervalMs: number
  readonly #pass: () => Promise<boolean>
  #cancel: () => void = () => undefined
  #isRunning = false
  #isWoken = false
  #isStopped = false

  /** `pass` returns false if it need not run again until `wake` is called. */
  constructor(init: { clock: Clock; log: Log }, intervalMs: number, pass: () => Promise<boolean>) {
    this.#init = init
    this.#intervalMs = intervalMs
    this.#pass = pass
  }

  /** Runs a pass soon. */
  wake(): void {
    if (this.#isWoken) return
    this.#isWoken = true
    if (!this.#isRunning) this.#schedule(pauseMsMin)
  }

  stop(): void {
    this.#isStopped = true
    this.#cancel()
  }

  #schedule(ms: number): void {
    this.#cancel()
    if (!this.#isStopped) this.#cancel = this.#init.clock.after(ms, () => void this.#run())
  }

  async #run(): Promise<void> {
    this.#isRunning = true
    this.#isWoken = false
    // A failure is expected without a cluster, a leader or a data process.
    const isNeeded = await this.#pass().catch(err => {
      this.#init.log.debug({ err }, 'a pass for the floating services failed')
      return true
    })
    this.#isRunning = false
    if (this.#isWoken) this.#schedule(pauseMsMin)
    else if (isNeeded) this.#schedule(this.#intervalMs)
  }
}
