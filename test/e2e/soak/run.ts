// What the activities of a soak test share: the cluster, the counters, and the end of the run, which
// comes with the first failure at the latest.
import { ShoalError } from '../../../src/common/errors.ts'
import type { NetCluster, NetPeer } from '../../helpers/cluster/net-cluster.ts'
import { sleep, within } from '../../helpers/sleep.ts'

/** The limit of every wait. Faults keep interrupting the work, so it exceeds the usual hang guard. */
export const limitMs = 300_000
const retryMs = 500

/** One run of the soak test. */
export class Run {
  readonly net: NetCluster
  /** The trusted peers of the cluster. `net` also has a restricted client and another cluster. */
  readonly members: NetPeer[] = []
  readonly counts = new Map<string, number>()
  /** The crashes and internal errors so far. */
  readonly bugs = new Set<string>()
  readonly #startMs = performance.now()
  readonly #failure = new AbortController()

  constructor(net: NetCluster) {
    this.net = net
  }

  get hasFailed(): boolean {
    return this.#failure.signal.aborted
  }

  /** Throws the first failure, if there was one. */
  throwIfFailed(): void {
    this.#failure.signal.throwIfAborted()
  }

  /** Ends all activities. Only the first failure is kept, because the others follow from it. */
  fail(thrown: unknown): void {
    if (!this.hasFailed) this.log(`FAILED: ${thrown}`)
    this.#failure.abort(thrown)
  }

  /** Records a bug that fails the test, but from which the cluster recovers, so the run continues. */
  report(bug: string): void {
    if (!this.bugs.has(bug)) this.log(`BUG: ${bug}`)
    this.bugs.add(bug)
  }

  count(what: string, more = 1): void {
    this.counts.set(what, (this.counts.get(what) ?? 0) + more)
  }

  log(text: string): void {
    const seconds = Math.round((performance.now() - this.#startMs) / 1000)
    console.log(
      `  ${new Date().toISOString().slice(11, 19)} ${`${seconds}`.padStart(5)} s  ${text}`,
    )
  }

  /** Repeats `step` until the function that this returns is called, which waits for the last step. */
  repeat(step: () => Promise<unknown>): () => Promise<void> {
    let isOver = false
    const loop = async () => {
      while (!isOver && !this.hasFailed) await step()
    }
    const running = loop().catch(thrown => this.fail(thrown))
    return () => {
      isOver = true
      return running
    }
  }

  /**
   * Repeats `attempt` until it returns a truthy value, and returns that. An error of the API is a
   * reason to repeat it.
   */
  async until<T>(what: string, attempt: () => Promise<T> | T): Promise<NonNullable<T>> {
    let last = ''
    for (const endMs = performance.now() + limitMs; performance.now() < endMs;) {
      this.throwIfFailed()
      try {
        const result = await within(limitMs, Promise.resolve(attempt()))
        if (result) return result
      } catch (thrown) {
        if (!(thrown instanceof ShoalError)) throw thrown
        last = `; the last error was ${thrown.code}: ${thrown.message} (${thrown.why})`
        if (thrown.code === 'internal') this.report(`${what}: ${thrown.message}`)
      }
      await sleep(retryMs)
    }
    throw new Error(`timed out waiting for ${what}${last}`)
  }
}
