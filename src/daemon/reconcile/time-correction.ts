// Ends the suspension of expiry that follows a long outage of the whole cluster, without the operator
// (docs/internals/time.md, rule T8). It also notices an outage that a cluster time which was ahead has
// hidden.

import type { Clock } from '../../common/clock.ts'
import type { Loops } from '../../common/loop.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { Collection } from '../../data/documents.ts'
import type { TimeReport } from '../../data/protocol.ts'
import type { ClusterState } from '../../data/state.ts'
import { ClusterTime } from '../../services/cluster/membership/cluster-time.ts'
import { timeSteps } from '../../state/documents/time-steps.ts'

/** How long all clocks must agree. NTP, or the operator, can act meanwhile. */
export const agreementMs = 3_600_000
const checkMs = 60_000
/** Smaller changes of the cluster time's lead over the clocks are ignored. */
const leadToleranceMs = 60_000

/** Its document `last` says by how many ms the cluster time is ahead of the clocks, while it is. */
const leads = new Collection<number>('time-lead')

/** Corrects the cluster time if an outage has left it behind all clocks. */
export class TimeCorrection {
  readonly #cluster: ClusterPort
  readonly #clock: Clock
  /** The monotonic time since which all clocks have agreed. */
  #agreedMs: number | undefined
  /** Whether this peer has compared the lead with its record since it became the leader. */
  #knowsLead = false

  constructor(cluster: ClusterPort, { clock, loops }: { clock: Clock; loops: Loops }) {
    this.#cluster = cluster
    this.#clock = clock
    loops.follow(cluster, {
      task: 'correct the time',
      on: 'leader',
      pass: state => this.pass(state),
      onFollower: () => {
        this.#knowsLead = false
        this.#agreedMs = undefined
      },
      retryMs: checkMs,
      gapMs: 1_000,
    })
  }

  /** Returns the time until the next pass if the cluster state does not change. */
  async pass(state: ClusterState): Promise<number> {
    const isSuspended = state.clock.suspended_ms !== null
    const mayLead = isSuspended || leads.get(state, 'last') !== undefined
    const report = mayLead ? await this.#cluster.time() : null
    if (report) await this.#followLead(state, report)
    else this.#knowsLead = true
    const behindMs = isSuspended ? outageOf(report!) : null
    if (behindMs === null) {
      this.#agreedMs = undefined
      return mayLead ? checkMs : Infinity
    }
    const nowMs = this.#clock.monotonicMs()
    this.#agreedMs ??= nowMs
    if (nowMs - this.#agreedMs >= agreementMs)
      await new ClusterTime(this.#cluster).step('correct', behindMs)
    return checkMs
  }

  /**
   * Records the lead of the cluster time. If a new leader finds it smaller, the clocks have caught up
   * during an outage, so every copy is older than it seems (rule T7).
   */
  async #followLead(state: ClusterState, { offset_ms, steps, time_ms }: TimeReport): Promise<void> {
    if (offset_ms === null) return
    const recordedMs = leads.get(state, 'last')
    const leadMs = -offset_ms > leadToleranceMs ? -offset_ms : undefined
    const shrunkMs = (recordedMs ?? 0) - (leadMs ?? 0)
    const hidesOutage = !this.#knowsLead && shrunkMs > leadToleranceMs
    if (Math.abs(shrunkMs) > leadToleranceMs)
      await this.#cluster.change(now => [
        leads.write(now, 'last', leadMs),
        ...(hidesOutage ? [timeSteps.write(now, 'last', { steps, time_ms })] : []),
      ])
    this.#knowsLead = true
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
