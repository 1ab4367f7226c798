// Decides what a peer does about a workload that has stopped working (docs/internals/failover.md,
// rule F5). It is pure: `WorkloadServer` passes in what it observes, and acts on the verdict.

/** What a server does at one moment. `why` is a sentence for the operator. */
export type Observation =
  | { state: 'healthy' }
  /** The service is starting, or systemd is restarting it. */
  | { state: 'changing'; why?: string }
  /** The processes of the service exist, but its probe fails. */
  | { state: 'unresponsive'; why: string }
  /** The host's own maintenance has stopped it, and will probably start it again. */
  | { state: 'in_maintenance'; why: string }
  | { state: 'ended'; why: string }

/** What the caller does next. After `give_up` it reports a failure, so that another peer tries. */
export type Verdict = 'serve' | 'wait' | 'restart' | 'give_up'

/** The number of failures within `windowMs` at which a peer gives the service up. */
const failuresMax = 3
const windowMs = 300_000

/** Counts the recent failures of one server. */
export class FailureCount {
  #timesMs: number[] = []

  /** Records a failure at the monotonic time `nowMs`, and returns whether there have been too many. */
  add(nowMs: number): boolean {
    this.#timesMs = [...this.#timesMs.filter(ms => nowMs - ms < windowMs), nowMs]
    return this.#timesMs.length >= failuresMax
  }
}

/**
 * Decides whether a server on this peer must be restarted or given up, from its recent failures and
 * the duration of its present fault.
 */
export class Supervisor {
  readonly #holdMs: number
  readonly #failures = new FailureCount()
  #fault: { state: Observation['state']; sinceMs: number } | null = null
  #judgedMs = Number.NEGATIVE_INFINITY
  #hasWorked = false
  /** The number of starts that have hung since the server last worked. */
  #hungStarts = 0
  /** Whether the operator or the host's maintenance has stopped the server, which is no failure. */
  #isStoppedOnPurpose = false

  constructor(holdMs: number) {
    this.#holdMs = holdMs
  }

  /** Whether the server has been healthy since its last start. */
  get hasWorked(): boolean {
    return this.#hasWorked
  }

  /** Forgets what was observed of the previous run. Call it whenever the server is started. */
  noteStart(): void {
    this.#hasWorked = false
    this.#isStoppedOnPurpose = false
    this.#fault = null
  }

  /** Returns the verdict at the monotonic time `nowMs`. Without `mayAct`, it never restarts the server. */
  judge({ state }: Observation, nowMs: number, mayAct = true): Verdict {
    // A server is not judged while the cluster has no leader, and could not work then.
    const wasInterrupted = nowMs - this.#judgedMs > this.#holdMs / 2
    this.#judgedMs = nowMs
    if (this.#fault?.state !== state || wasInterrupted) this.#fault = { state, sinceMs: nowMs }
    if (state === 'healthy') {
      this.#hasWorked = true
      this.#hungStarts = 0
      this.#isStoppedOnPurpose = false
      return 'serve'
    }
    if (state === 'in_maintenance' || (state === 'ended' && !mayAct))
      this.#isStoppedOnPurpose = true
    const lastedMs = nowMs - this.#fault.sinceMs
    if (state === 'unresponsive' && this.#hasWorked && lastedMs < this.#holdMs / 2) return 'serve'
    if (!mayAct || lastedMs < this.#toleranceMs(state)) return 'wait'
    if (state === 'changing') {
      this.#hungStarts++
      this.#fault = null
      return 'give_up'
    }
    const isFailure = !this.#isStoppedOnPurpose
    this.#fault = null
    this.#isStoppedOnPurpose = false
    return isFailure && this.#failures.add(nowMs) ? 'give_up' : 'restart'
  }

  /**
   * Returns how long a server may stay in `state` before it is restarted. One that has not worked
   * yet gets much longer, because a database may need minutes for its recovery.
   */
  #toleranceMs(state: Observation['state']): number {
    if (state === 'ended') return 0
    // The limit doubles, so that a recovery which is merely long finishes in the end.
    if (state === 'changing') return 360 * this.#holdMs * 2 ** this.#hungStarts
    return state === 'unresponsive' && this.#hasWorked ? 2 * this.#holdMs : 60 * this.#holdMs
  }
}
