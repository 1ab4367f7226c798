// A model of the cluster time, by the rules T1 to T4 of docs/internals/time.md. The steps and the
// suspension are real commands. `Cluster` calls it when the leader or a clock changes.
import type { StepKind } from '../../../src/data/command.ts'
import type { TimeReport } from '../../../src/data/protocol.ts'
import type { Cluster } from './cluster.ts'

const toleranceMs = 30_000
const outageMsMax = 86_400_000

/** Owns the difference between the time of one cluster and the true time. */
export class ClusterTime {
  /** Whether the time is wrong because the operator has set it so, and not only because of an outage. */
  isMisset = false
  readonly #cluster: Cluster
  #offsetMs = 0
  #isAfterOutage = false
  /** The true time since which there is no leader. */
  #pausedMs: number | null = null

  constructor(cluster: Cluster) {
    this.#cluster = cluster
  }

  get nowMs(): number {
    return (this.#pausedMs ?? this.#cluster.world.nowMs) + this.#offsetMs
  }

  /** How far the cluster time is ahead of the true time. */
  get errorMs(): number {
    return this.#offsetMs
  }

  step(kind: StepKind, byMs: number): void {
    this.#offsetMs += byMs
    this.#isAfterOutage = false
    this.isMisset = kind === 'correct' && Math.abs(this.#offsetMs) > toleranceMs
    this.#cluster.world.outside.after(0, () => this.review())
  }

  pause(): void {
    this.#pausedMs ??= this.#cluster.world.nowMs
  }

  /** Continues under a new leader (rule T4). */
  resume(): void {
    const lostMs = this.#cluster.world.nowMs - this.#pausedMs!
    this.#pausedMs = null
    if (lostMs <= toleranceMs) return
    this.#offsetMs -= lostMs
    this.#isAfterOutage = true
    const by_ms = this.report().offset_ms ?? 0
    if (by_ms <= 0 || by_ms > outageMsMax) return
    const expected = this.#cluster.state.clock.steps
    this.#cluster.commit({ type: 'step_time', kind: 'outage', by_ms, expected }, 'leader')
  }

  /** Suspends or resumes expiry, as the clocks say (rule T3). */
  review(): void {
    const cluster = this.#cluster
    if (cluster.leader && this.report().is_confirmed) this.#isAfterOutage = false
    const isSuspended = cluster.state.clock.suspended_ms !== null
    if (!cluster.leader || this.report().is_confirmed !== isSuspended) return
    if (isSuspended) cluster.commit({ type: 'confirm_time' }, 'leader')
    else cluster.commit({ type: 'suspend_expiry', confirmed_ms: this.nowMs }, 'leader')
  }

  report(): TimeReport {
    const { peers, state } = this.#cluster
    const clocks = peers
      .filter(peer => peer.isConnected)
      .map(peer => ({ peer: peer.id, offset_ms: peer.wallMs() - this.nowMs }))
    const near = (ms: number) => clocks.filter(one => Math.abs(one.offset_ms - ms) <= toleranceMs)
    const agreedMs = clocks.find(one => near(one.offset_ms).length >= 2)?.offset_ms ?? null
    const outliers = agreedMs === null ? [] : clocks.filter(one => !near(agreedMs).includes(one))
    return {
      time_ms: this.nowMs,
      steps: state.clock.steps,
      is_after_outage: this.#isAfterOutage,
      is_confirmed: near(0).length >= 2,
      offset_ms: agreedMs,
      skewed: outliers.map(one => ({ ...one, offset_ms: one.offset_ms - agreedMs! })),
    }
  }
}
