// Runs the steps of this peer's tasks, takes over those of peers that are down or hang, and undoes those
// that have failed or were cancelled (docs/internals/tasks.md). It owns the attempts that run on this peer.

import { isDeepStrictEqual } from 'node:util'
import { Backoff } from '../../common/backoff.ts'
import type { Clock } from '../../common/clock.ts'
import { isOutage, ShoalError, toShoalError } from '../../common/errors.ts'
import type { Log } from '../../common/log.ts'
import type { Loop, Loops } from '../../common/loop.ts'
import { stateAgeMsMax } from '../../common/loop.ts'
import { mutant } from '../../common/mutants.ts'
import { whileTicking } from '../../common/ticking.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState } from '../../data/state.ts'
import type { Decide, Write } from '../../data/transaction.ts'
import {
  type Ending,
  leasedTo,
  type TaskProgress,
  type TaskRecord,
  taskOutcomes,
  taskRecords,
  toTaskError,
} from '../../state/documents/tasks.ts'
import { CancelledElsewhere, type RunningTask, type TaskKind } from './task-kind.ts'
import { leaseCheckMs, TaskLeases } from './task-leases.ts'
import {
  afterStep,
  expiredOutcomes,
  isSameAttempt,
  peerOfTask,
  type Task,
  tasksIn,
  waitOf,
} from './task-steps.ts'

const passGapMs = { min: 50, max: 60_000 }
const backoff = new Backoff(1_000, 30_000)
const reportMs = 2_000
/**
 * How long an obsolete attempt may take to stop. After that it is left behind, and its fence keeps it
 * harmless.
 */
const stopMs = 10_000

/** Dependencies of `TaskRunner`. */
export interface TaskRunnerInit {
  cluster: ClusterPort
  clock: Clock
  loops: Loops
  selfId: () => number | null
  kinds: readonly TaskKind[]
}

/** Runs the tasks that `peerOfTask` gives to this peer. */
export class TaskRunner {
  readonly #init: TaskRunnerInit
  readonly #running = new Map<string, { record: TaskRecord; stop: AbortController }>()
  /** The consecutive failures of each task, and the monotonic time of its next attempt. */
  readonly #failures = new Map<string, { count: number; dueMs: number }>()
  /** The IDs of this peer's tasks at the last call of `tidy`. */
  #tidiedFor: string[] | undefined
  #log: Log | undefined
  #loop: Loop | undefined
  #leaseLoop: Loop | undefined

  constructor(init: TaskRunnerInit) {
    this.#init = init
  }

  start(log: Log): void {
    this.#log = log
    this.#loop = this.#init.loops.create({
      task: 'plan the tasks',
      pass: () => this.#pass(),
      retryMs: backoff.maxMs,
      gapMs: passGapMs.min,
    })
    const { cluster, clock, loops, selfId, kinds } = this.#init
    const leases = new TaskLeases(cluster, clock, kinds)
    const pass = async () => {
      const self = selfId()
      return self === null ? Infinity : leases.check(await cluster.state(stateAgeMsMax), self)
    }
    const times = { retryMs: leaseCheckMs, gapMs: leaseCheckMs }
    this.#leaseLoop = loops.create({ task: 'keep the leases of the tasks', pass, ...times })
    loops.onChange(() => this.wake())
    loops.onStop(() => this.stop())
  }

  /** Schedules a pass. Call it after every change of the cluster state. */
  wake(): void {
    this.#loop?.wake()
  }

  stop(): void {
    this.#loop?.stop()
    this.#leaseLoop?.stop()
    this.#log = undefined
    for (const { stop } of this.#running.values()) stop.abort()
  }

  /** Starts the steps that are due, and returns the time until the next one is. */
  async #pass(): Promise<number> {
    const { cluster, clock, selfId, kinds } = this.#init
    // An attempt that ends during this pass may have committed after the state was read.
    const wasRunning = new Set(this.#running.keys())
    const self = selfId()
    if (self === null) return Infinity
    const state = await cluster.state(stateAgeMsMax)
    const all = state.removed ? [] : tasksIn(state, kinds)
    if (all.length > 0) this.#leaseLoop?.wake()
    const own = all.filter(task => peerOfTask(state, task) === self)
    const current = new Map(own.map(({ record }) => [record.id, record]))
    for (const [id, { record, stop }] of this.#running)
      if (!isSameAttempt(current.get(id), record)) stop.abort()
    for (const id of this.#failures.keys()) if (!current.has(id)) this.#failures.delete(id)
    let nextMs = own.length > 0 ? passGapMs.max : Infinity
    for (const task of own) {
      if (wasRunning.has(task.record.id) || waitOf(state, task) || !this.#log) continue
      const leftMs = (this.#failures.get(task.record.id)?.dueMs ?? 0) - clock.monotonicMs()
      if (this.#failures.has(task.record.id) && leftMs > 0) nextMs = Math.min(nextMs, leftMs)
      else void this.#attempt(task, self)
    }
    await this.#tidy([...new Set([...current.keys(), ...this.#running.keys()])])
    const expired = state.is_leader ? expiredOutcomes(state) : []
    if (expired.length > 0)
      await cluster.change(expired.map(id => taskOutcomes.write(state, id, undefined)))
    return nextMs
  }

  async #tidy(ids: string[]): Promise<void> {
    if (isDeepStrictEqual(ids, this.#tidiedFor)) return
    for (const kind of this.#init.kinds) await kind.tidy?.(ids)
    this.#tidiedFor = ids
  }

  async #attempt({ record: found, kind }: Task, self: number): Promise<void> {
    const { cluster, clock, loops } = this.#init
    const { id } = found
    const record = { ...found, peer: self }
    const stop = new AbortController()
    this.#running.set(id, { record: found, stop })
    let failure: unknown
    try {
      if (found.peer !== self)
        await cluster.change(state => rewrite(state, found, leasedTo(self, found)))
      else await this.#unlessHung(this.#runStep({ record, kind }, stop.signal), stop.signal)
      this.#failures.delete(id)
    } catch (thrown) {
      failure = await this.#recordFailure({ record: found, kind }, thrown, stop.signal)
    }
    if (failure) {
      const count = (this.#failures.get(id)?.count ?? 0) + 1
      this.#failures.set(id, { count, dueMs: clock.monotonicMs() + backoff.delayMs(count) })
    }
    // The status reports a step that keeps failing.
    await loops.attempt(`continue ${found.title}`, () => failure && Promise.reject(failure))
    this.#running.delete(id)
    this.wake()
  }

  /**
   * Waits for an attempt, but only for `stopMs` after `signal`. A step that hangs must not block its
   * undo.
   */
  async #unlessHung(attempt: Promise<void>, signal: AbortSignal): Promise<void> {
    const givenUp = Promise.withResolvers<void>()
    let cancelTimer: (() => void) | undefined
    const startTimer = () => {
      if (this.#log) cancelTimer = this.#init.clock.after(stopMs, givenUp.resolve)
    }
    signal.addEventListener('abort', startTimer)
    try {
      await Promise.race([attempt, givenUp.promise])
    } finally {
      signal.removeEventListener('abort', startTimer)
      cancelTimer?.()
    }
  }

  async #runStep({ record, kind }: Task, signal: AbortSignal): Promise<void> {
    const { cluster } = this.#init
    const step = kind.steps[record.step]!
    let progress: TaskProgress | undefined
    let isComplete = false
    const task: RunningTask<never> = {
      id: record.id,
      data: record.data as never,
      signal,
      report: latest => {
        progress = latest
      },
      note: (state, changes) => rewrite(state, record, { data: merge(state, record, changes) }),
      complete: (state, changes) => {
        const now = { ...currentOf(state, record), data: merge(state, record, changes) }
        return afterStep(state, { record: now, kind })
      },
    }
    const recordProgress = async () => {
      if (progress && !signal.aborted)
        await cluster.change(state => rewrite(state, record, { progress }))
    }
    const work = record.ending ? step.undo : step.run
    let fence: Decide<unknown> = state => {
      // The task may have returned to this peer since the attempt was left behind.
      if (signal.aborted) throw new ObsoleteAttempt(record)
      currentOf(state, record)
    }
    if (mutant('TaskUnfenced')) fence = () => undefined
    if (work) {
      await whileTicking(reportMs, recordProgress, () => cluster.asLongAs(fence, () => work(task)))
      isComplete = !isSameAttempt(taskRecords.get(await cluster.state(), record.id), record)
    }
    if (isComplete) return
    // A step that only waits is complete if it still has nothing to wait for at the commit.
    const completion = (state: ClusterState) =>
      !work && waitOf(state, { record, kind }) ? [] : task.complete(state)
    await cluster.asLongAs(fence, () => cluster.change(completion))
  }

  /** Begins to undo a task, or notes an error after which its step is repeated. Returns such an error. */
  async #recordFailure(task: Task, thrown: unknown, signal: AbortSignal): Promise<unknown> {
    const { cluster } = this.#init
    const { record, kind } = task
    if (signal.aborted || thrown instanceof ObsoleteAttempt) return undefined
    const converted = toShoalError(thrown)
    const { code, message, data } = converted
    const isAbandoned = thrown instanceof CancelledElsewhere
    if (!isAbandoned)
      this.#log?.warn({ task: record.id, ...(code === 'internal' && { err: thrown }) }, message)
    const error = toTaskError(converted)
    const isRepeated = record.ending || isOutage(converted) || data?.repeat_advised
    const ending: Ending = isAbandoned ? { state: 'cancelled' } : { state: 'failed', error }
    const changes = isRepeated ? { error } : { ending }
    try {
      await cluster.change(state => {
        // The work may have been begun again since the step has missed it.
        const isBack = isAbandoned && waitOf(state, { record: currentOf(state, record), kind })
        return isBack ? [] : rewrite(state, record, changes)
      })
      return isRepeated ? converted : undefined
    } catch (second) {
      return second instanceof ObsoleteAttempt ? undefined : converted
    }
  }
}

/** The task has advanced, has been cancelled, or runs on another peer. */
class ObsoleteAttempt extends ShoalError {
  constructor({ title }: TaskRecord) {
    super('conflict', `${title} has been cancelled, or continues on another peer`)
  }
}

/** Returns the present record of a task. @throws ObsoleteAttempt unless `attempt` is still its attempt. */
function currentOf(state: ClusterState, attempt: TaskRecord): TaskRecord {
  const current = taskRecords.get(state, attempt.id)
  if (isSameAttempt(current, attempt)) return current!
  throw new ObsoleteAttempt(attempt)
}

/** Returns the write that changes a record. Any change makes an earlier error obsolete. */
function rewrite(state: ClusterState, attempt: TaskRecord, changes: Partial<TaskRecord>): Write {
  const { error: _, ...current } = currentOf(state, attempt)
  return taskRecords.write(state, attempt.id, { ...current, ...changes })
}

function merge(state: ClusterState, attempt: TaskRecord, changes: object = {}): object {
  return { ...(currentOf(state, attempt).data as object), ...changes }
}
