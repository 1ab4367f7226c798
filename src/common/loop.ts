// Runs the recurring background work of the control process. A `Loop` owns the timer of one task.
// `Loops` creates them, wakes them after a change of the cluster, keeps those of the leader off the other
// peers, and stops them. It also owns their failures, which it logs and `shoal status` reports. Work that
// hangs is abandoned, and then counts as failed.
import type { Clock } from './clock.ts'
import { isOutage, ShoalError, toShoalError } from './errors.ts'
import type { Log } from './log.ts'

/** Describes a recurring background task. All times are in milliseconds. */
export interface LoopSpec {
  /** The name of the task, in words that complete "failed to". It also identifies the loop. */
  task: string
  /** Does the work once, and returns the delay of the next pass: `Infinity` to wait for `wake`. */
  pass: () => Promise<number> | number
  /** The delay of the next pass after one that has thrown. */
  retryMs: number
  /** The shortest time between two passes, so that a burst of changes costs few. The default is 0. */
  gapMs?: number | ((hasFailed: boolean) => number)
  /** Whether `Loops.wake` starts a pass. */
  followsChanges?: boolean
  /** Whether the loop continues after `Loops.stop`, until its owner stops it. */
  outlivesOthers?: boolean
}

/** The part of the cluster state that says where a loop runs. */
interface Leadership {
  is_leader: boolean
}

/** What a loop needs of a `ClusterPort`. Outside of a cluster it throws, and the pass is skipped. */
interface StateSource<S> {
  state(maxAgeMs: number): Promise<S>
}

/** Describes a loop that acts on the cluster state `S`. */
interface ClusterSpec<S> extends Pick<LoopSpec, 'task'> {
  /** Whether only the leader runs the passes, or each peer of a cluster. */
  on: 'leader' | 'member'
  /**
   * Runs instead of a leader's pass on the other peers, to drop what only a leader may remember. It may
   * return the delay of the next pass.
   */
  onFollower?: (state: S) => unknown
}

type Pauses = Partial<Pick<LoopSpec, 'retryMs' | 'gapMs'>>

/** The greatest age of the cached cluster state that a loop reads. Any change invalidates it earlier. */
export const stateAgeMsMax = 10_000
const defaultRetryMs = 2_000

/** A task whose last attempt has failed. */
export interface LoopFailure {
  task: string
  message: string
}

interface Streak {
  message: string
  firstMs: number
  lastMs: number
  isReported: boolean
}

/** A run of a background task that has not ended yet. */
interface Attempt {
  task: string
  /**
   * The number of times that the watchdog has found this run unfinished. Unlike time, this count
   * does not advance in a paused process.
   */
  checks: number
  abandon: (error: ShoalError) => void
}

const watchdogMs = 30_000
/**
 * The number of checks after which work that still runs is abandoned. Every request that it may
 * await has a shorter timeout.
 */
const checksMax = 10
/**
 * How long a task must keep being refused before that counts as a failure. A brief refusal usually
 * means that another peer was faster.
 */
const refusalGraceMs = 60_000
/**
 * The time after which a failure that has not recurred is forgotten, because its work is no longer
 * needed.
 */
const failureLifetimeMs = 600_000

/** Creates, wakes and stops the recurring background tasks of one process, and records their failures. */
export class Loops {
  readonly #clock: Clock
  readonly #log: Log
  readonly #streaks = new Map<string, Streak>()
  readonly #attempts = new Set<Attempt>()
  /** The number of abandoned attempts of each task that still have not ended. */
  readonly #abandoned = new Map<string, number>()
  readonly #loops = new Set<Loop>()
  readonly #changeCalls: (() => void)[] = []
  readonly #stopCalls: (() => void)[] = []
  #isStopped = false

  constructor(clock: Clock, log: Log) {
    this.#clock = clock
    this.#log = log
  }

  /** Returns a loop whose first pass runs when it is woken. */
  create(spec: LoopSpec): Loop {
    const loop: Loop = new Loop(this.#clock, this, spec, () => this.#loops.delete(loop))
    this.#loops.add(loop)
    if (this.#isStopped && !spec.outlivesOthers) loop.stop()
    return loop
  }

  /**
   * Returns a loop that gets the cluster state after each change. `pass` returns the delay of the next
   * pass if nothing changes. That state only serves to plan: a write is decided in its transaction.
   */
  follow<S extends Leadership>(
    cluster: StateSource<S>,
    spec: ClusterSpec<S> & Pauses & { pass: (state: S) => Promise<number> | number },
  ): Loop {
    const { task, retryMs = defaultRetryMs, gapMs = 0 } = spec
    const pass = async () => {
      const state = await cluster.state(stateAgeMsMax)
      return isRunHere(spec, state)
        ? spec.pass(state)
        : Number(spec.onFollower?.(state) ?? Infinity)
    }
    return this.create({ task, pass, retryMs, gapMs, followsChanges: true })
  }

  /** Like `follow`, but each pass commits the writes of `decide`, until that returns none. */
  reconcile<S extends Leadership, W>(
    cluster: StateSource<S> & { change(decide: NoInfer<(state: S) => W[]>): Promise<unknown> },
    { decide, ...spec }: ClusterSpec<S> & Pauses & { decide: (state: S) => W[] },
  ): Loop {
    const pass = async (state: S) => {
      // A transaction without writes would cost a round trip to the leader.
      if (decide(state).length === 0) return Infinity
      await cluster.change(decide)
      return 0
    }
    return this.follow(cluster, { ...spec, pass })
  }

  /** Starts a loop that gets the cluster state every `everyMs`, whether or not that has changed. */
  poll<S extends Leadership>(
    cluster: StateSource<S>,
    spec: ClusterSpec<S> & { everyMs: number; pass: (state: S) => unknown },
  ): Loop {
    return this.repeat(spec.task, spec.everyMs, async () => {
      const state = await cluster.state(stateAgeMsMax)
      await (isRunHere(spec, state) ? spec.pass(state) : spec.onFollower?.(state))
    })
  }

  /** Wakes the loops that follow the cluster. Call it after each change of the state or the sessions. */
  wake(): void {
    if (this.#isStopped) return
    for (const call of this.#changeCalls) call()
    for (const loop of this.#loops) if (loop.spec.followsChanges) loop.wake()
  }

  /** Lets each `wake` run `call`, for a reaction that cannot wait for the next pass. */
  onChange(call: () => void): void {
    this.#changeCalls.push(call)
  }

  /** Starts no further pass of any loop, and runs the calls of `onStop`. */
  stop(): void {
    this.#isStopped = true
    for (const loop of this.#loops) if (!loop.spec.outlivesOthers) loop.stop()
    for (const call of this.#stopCalls.splice(0)) call()
  }

  /** Lets `stop` run `call`, which ends what the passes have started, such as sockets and jobs. */
  onStop(call: () => void): void {
    this.#stopCalls.push(call)
  }

  /** Returns the loops that have not been stopped. */
  specs(): LoopSpec[] {
    return [...this.#loops].map(loop => loop.spec)
  }

  /** Starts a loop whose passes begin every `intervalMs`, or as often as their duration allows. */
  repeat(task: string, intervalMs: number, work: () => unknown): Loop {
    const pass = async () => {
      const dueMs = this.#clock.monotonicMs() + intervalMs
      await work()
      return dueMs - this.#clock.monotonicMs()
    }
    const loop = this.create({ task, pass, retryMs: intervalMs })
    loop.wake(intervalMs)
    return loop
  }

  /**
   * Starts the watchdog. A promise cannot be cancelled, so each abandoned attempt that still hangs
   * doubles the time limit of its task, and they cannot pile up.
   */
  watch(): Loop {
    return this.repeat('watch the background tasks', watchdogMs, () => {
      for (const attempt of this.#attempts) {
        // A task that is still being retried has not recovered.
        const streak = this.#streaks.get(attempt.task)
        if (streak) streak.lastMs = this.#clock.monotonicMs()
        const limit = checksMax * 2 ** (this.#abandoned.get(attempt.task) ?? 0)
        if (++attempt.checks <= limit) continue
        const message = `it has not finished within ${(limit * watchdogMs) / 60_000} minutes`
        attempt.abandon(new ShoalError('internal', `${message}, and is started again`))
      }
    })
  }

  /**
   * Runs `work`, and records whether `task` succeeds. A pass uses it for work that it does not await.
   * @returns The result of `work`, or undefined if that has thrown or was abandoned.
   */
  async attempt<T>(task: string, work: () => Promise<T> | T): Promise<T | undefined> {
    try {
      const result = await this.#watched(task, work())
      if (this.#streaks.get(task)?.isReported) this.#log.info({ task }, 'a failed task works again')
      this.#streaks.delete(task)
      return result
    } catch (thrown) {
      this.#recordFailure(task, thrown)
      return undefined
    }
  }

  /** Returns the tasks that are failing, other than through an outage. */
  failures(): LoopFailure[] {
    this.#expire()
    return [...this.#streaks]
      .filter(([, streak]) => streak.isReported)
      .map(([task, { message }]) => ({ task, message }))
  }

  #watched<T>(task: string, work: Promise<T> | T): Promise<T> | T {
    if (!(work instanceof Promise)) return work
    const count = (change: number) => {
      const left = (this.#abandoned.get(task) ?? 0) + change
      if (left > 0) this.#abandoned.set(task, left)
      else this.#abandoned.delete(task)
    }
    return new Promise<T>((resolve, reject) => {
      const abandon = (error: ShoalError) => {
        this.#attempts.delete(attempt)
        count(1)
        reject(error)
      }
      const attempt = { task, checks: 0, abandon }
      this.#attempts.add(attempt)
      void work.then(resolve, reject).then(() => this.#attempts.delete(attempt) || count(-1))
    })
  }

  #recordFailure(task: string, err: unknown): void {
    this.#log.debug({ err }, `failed to ${task}`)
    // An outage has a finding of its own, and does not show whether an earlier failure is over.
    if (isOutage(err)) return
    this.#expire()
    const { code, message } = toShoalError(err)
    const lastMs = this.#clock.monotonicMs()
    const before = this.#streaks.get(task)
    const firstMs = before?.firstMs ?? lastMs
    const isUnexpected = !(err instanceof ShoalError) || code === 'internal'
    const isReported =
      isUnexpected || before?.isReported === true || lastMs - firstMs >= refusalGraceMs
    const isLogged = before?.isReported === true && before.message === message
    if (isReported && !isLogged) this.#log.error({ err }, `failed to ${task}`)
    this.#streaks.set(task, { message, firstMs, lastMs, isReported })
  }

  #expire(): void {
    for (const [task, { lastMs }] of this.#streaks)
      if (this.#clock.monotonicMs() - lastMs > failureLifetimeMs) this.#streaks.delete(task)
  }
}

function isRunHere<S extends Leadership>({ on }: ClusterSpec<S>, state: S): boolean {
  return on === 'member' || state.is_leader
}

/**
 * Runs one recurring task on a timer, and continues after an exception. Its passes do not overlap,
 * unless one that was abandoned resumes.
 */
export class Loop {
  readonly spec: LoopSpec
  readonly #clock: Clock
  readonly #loops: Loops
  readonly #unregister: () => void
  #cancel: () => void = () => undefined
  #isRunning = false
  #isStopped = false
  #hasFailed = false
  /** The monotonic times at which the last pass ended, and at which the next one is wanted. */
  #endedMs = Number.NEGATIVE_INFINITY
  #wantedMs = Number.POSITIVE_INFINITY

  constructor(clock: Clock, loops: Loops, spec: LoopSpec, unregister: () => void) {
    this.#clock = clock
    this.#loops = loops
    this.spec = spec
    this.#unregister = unregister
  }

  /** Requests a pass that starts within `withinMs`, or else as soon as the gap allows. */
  wake(withinMs = 0): void {
    this.#wantedMs = Math.min(this.#wantedMs, this.#clock.monotonicMs() + withinMs)
    this.#cancel()
    if (this.#isRunning || this.#isStopped || this.#wantedMs === Number.POSITIVE_INFINITY) return
    const dueMs = Math.max(this.#wantedMs, this.#endedMs + this.#gapMs())
    const delayMs = Math.max(0, dueMs - this.#clock.monotonicMs())
    this.#cancel = this.#clock.after(delayMs, () => void this.#runPass())
  }

  /** Starts no further pass. One that is running continues. */
  stop(): void {
    this.#isStopped = true
    this.#cancel()
    this.#unregister()
  }

  #gapMs(): number {
    const { gapMs = 0 } = this.spec
    return typeof gapMs === 'number' ? gapMs : gapMs(this.#hasFailed)
  }

  async #runPass(): Promise<void> {
    const { task, pass, retryMs } = this.spec
    this.#isRunning = true
    this.#wantedMs = Number.POSITIVE_INFINITY
    const delayMs = await this.#loops.attempt(task, pass)
    this.#isRunning = false
    this.#hasFailed = delayMs === undefined
    this.#endedMs = this.#clock.monotonicMs()
    this.wake(delayMs ?? retryMs)
  }
}
