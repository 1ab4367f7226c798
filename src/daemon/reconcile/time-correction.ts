// Ends the suspension of expiry that follows a long outage of the whole cluster, without the operator
// (docs/internals/time.md, rule T8).

import type { Clock } from '../../common/clock.ts'
import type { Loop, Loops } from '../../common/loop.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { TimeReport } from '../../data/protocol.ts'
import { ClusterTime } from '../../services/cluster/membership/cluster-time.ts'

/** How long all clocks must agree. NTP, or the operator, can act meanwhile. */
export const agreementMs = 3_600_000
const checkMs = 60_000

/** Corrects the cluster time if an outage has left it behind all clocks. */
export class TimeCorrection {
  readonly #cluster: ClusterPort
  readonly #clock: Clock
  readonly #loop: Loop
  /** The monotonic time since which all clocks have agreed. */
  #agreedMs: number | undefined

  constructor(cluster: ClusterPort, { clock, loops }: { clock: Clock; loops: Loops }) {
    this.#cluster = cluster
    this.#clock = clock
    const pass = () => this.pass()
    this.#loop = loops.create({ task: 'correct the time', pass, retryMs: checkMs, gapMs: 1_000 })
  }

  wake(): void {
    this.#loop.wake()
  }

  stop(): void {
    this.#loop.stop()
  }

  /** Returns the time until the next pass if the cluster state does not change. */
  async pass(): Promise<number> {
    const state = await this.#cluster.state(checkMs)
    const isSuspended = state.is_leader && state.clock.suspended_ms !== null
    const behindMs = isSuspended ? outageOf(await this.#cluster.time()) : null
    if (behindMs === null) {
      this.#agreedMs = undefined
      return isSuspended ? checkMs : Infinity
    }
    const nowMs = this.#clock.monotonicMs()
    this.#agreedMs ??= nowMs
    if (nowMs - this.#agreedMs >= agreementMs)
      await new ClusterTime(this.#cluster).step('correct', behindMs)
    return checkMs
  }
}

/**
 * Returns the length of the outage on which all clocks agree, or null. Clocks that have jumped while the
 * cluster ran are wrong, however well they agree.
 */
function outageOf({ is_after_outage, is_confirmed, skewed, offset_ms }: TimeReport): number | null {
  const isUnanimous = is_after_outage && !is_confirmed && skewed.length === 0
  return isUnanimous && offset_ms !== null && offset_ms > 0 ? offset_ms : null
}
