// Runs all background work of this peer that is planned from the cluster state: the steps of tasks, and the
// jobs that copy data (docs/internals/tasks.md). It starts those that are due and have their turn, interrupts
// those that have changed or moved, and retries failures with a backoff. It owns the running attempts.

import { isDeepStrictEqual } from 'node:util'
import { Backoff } from '../../common/backoff.ts'
import { invariant } from '../../common/invariant.ts'
import { type Loop, stateAgeMsMax } from '../../common/loop.ts'
import type { ClusterState } from '../../data/state.ts'
import { projectLookup } from '../../state/documents/projects.ts'
import { hasLapsed } from '../../state/documents/runner-leases.ts'
import { Bandwidth } from './bandwidth.ts'
import type { Attempt, Job } from './job.ts'
import { runReporting } from './job-status.ts'
import { leaseCheckMs, RunnerLeases } from './leases.ts'
import { type FullQueues, fullQueues, peerOf, queueOf } from './queues.ts'
import { type StepContext, stepJob } from './step-jobs.ts'
import type { TaskKind } from './task-kind.ts'
import { expireOutcomes, jobsOfSteps, tasksIn } from './task-steps.ts'
import { byUrgency, planTurns } from './turns.ts'

/** A client usually waits for the next step, whereas the plan of the other jobs is expensive. */
const passGapMs = { steps: 50, others: 200, max: 60_000 }
const quickBackoff = new Backoff(1_000, 30_000)
/** It grows to minutes, because each attempt may transfer a part, which a provider charges for. */
const targetBackoff = new Backoff(1_000, 300_000)
const backoffs: Partial<Record<Job['kind'], Backoff>> = {
  step: quickBackoff,
  mirror: quickBackoff,
  fetch: new Backoff(500, 10_000),
}

/** Dependencies of `TaskRunner`. */
export interface TaskRunnerInit extends Omit<StepContext, 'isStopped'> {
  selfId: () => number | null
  kinds: readonly TaskKind[]
  /** Returns the jobs that no task owns, such as those of mirrors. */
  recurringJobs: (state: ClusterState) => Job[]
}

/** Runs the jobs that `peerOf` gives to this peer, from its construction until the loops stop. */
export class TaskRunner {
  readonly #context: TaskRunnerInit & StepContext
  readonly #bandwidth: Bandwidth
  readonly #running = new Map<string, { job: Job; stop: AbortController }>()
  /** The consecutive failures of each job, and the monotonic time of the last. */
  readonly #failures = new Map<string, { count: number; atMs: number }>()
  readonly #loop: Loop
  readonly #leaseLoop: Loop
  /** The IDs of the running jobs as of the last pass, the most urgent first. */
  #order: string[] = []
  /** The peers that had work as of the last pass. */
  #busy = new Set<number>()
  /** The IDs of this peer's tasks at the last call of `tidy`. */
  #tidiedFor: string[] | undefined
  #gapMs = passGapMs.steps
  #isPublishing = false
  #isStopped = false

  constructor(init: TaskRunnerInit) {
    const { cluster, clock, loops, selfId } = init
    this.#context = { ...init, isStopped: () => this.#isStopped }
    this.#bandwidth = new Bandwidth(clock)
    this.#loop = loops.create({
      task: 'plan the tasks',
      pass: async () => Math.min(await this.#pass(), passGapMs.max),
      retryMs: quickBackoff.maxMs,
      gapMs: () => this.#gapMs,
      followsChanges: true,
    })
    const leases = new RunnerLeases(cluster, clock)
    this.#leaseLoop = loops.create({
      task: 'keep the leases of the tasks',
      pass: async () => leases.check(await cluster.state(stateAgeMsMax), selfId()!, this.#busy),
      retryMs: leaseCheckMs,
      gapMs: leaseCheckMs,
    })
    const expiry = { task: 'delete old outcomes of tasks', decide: expireOutcomes, gapMs: 1_000 }
    loops.reconcile(cluster, { ...expiry, on: 'leader' })
    loops.onStop(() => {
      this.#isStopped = true
      for (const { stop } of this.#running.values()) stop.abort()
    })
  }

  /** Starts the jobs that are due, and returns the time until the next one is. */
  async #pass(): Promise<number> {
    const { cluster, selfId } = this.#context
    // An attempt that ends during this pass may have finished its job after the state was read.
    // It then wakes the runner, and the next pass decides.
    const wasRunning = new Set(this.#running.keys())
    const self = selfId()
    if (self === null) {
      this.#dropObsolete([], () => false)
      return Infinity
    }
    const state = await cluster.state(stateAgeMsMax)
    const { steps, others } = await this.#plan(state, self)
    const all = [...steps, ...others]
    this.#dropObsolete(all, job => peerOf(state, job) === self)
    const nowMs = others.length > 0 ? await cluster.nowMs() : 0
    const due = all.filter(job => job.dueMs <= nowMs)
    const dueByPeer = Map.groupBy(due, job => peerOf(state, job))
    this.#busy = new Set([...dueByPeer.keys()].filter(peer => peer !== null))
    if (this.#running.size > 0) this.#busy.add(self)
    if (this.#busy.size > 0 || hasLapsed(state, self)) this.#leaseLoop.wake()
    const favoursSteps = others.length === 0 || due.some(job => job.kind === 'step')
    this.#gapMs = favoursSteps ? passGapMs.steps : passGapMs.others
    const ready = (dueByPeer.get(self) ?? []).filter(
      job => !wasRunning.has(job.id) && this.#backoffLeftMs(job) <= 0,
    )
    if (!this.#isStopped) void this.#publish(state, self, this.#takeTurns(state, ready, nowMs))
    const waitsMs = all.map(job => Math.max(job.dueMs - nowMs, this.#backoffLeftMs(job)))
    await this.#tidy(steps.filter(job => job.peer === self))
    return waitsMs.reduce((min, ms) => (ms > 0 ? Math.min(min, ms) : min), Infinity)
  }

  /** Only a voter can decrypt the credentials for the other jobs. A fault in their plan stops no step. */
  async #plan(state: ClusterState, self: number): Promise<{ steps: Job[]; others: Job[] }> {
    const { kinds, loops, recurringJobs } = this.#context
    if (state.removed) return { steps: [], others: [] }
    const tasks = tasksIn(state, kinds)
    const steps = tasks.map(task => stepJob(this.#context, state, task))
    if (!state.voters.includes(self)) return { steps, others: [] }
    const plan = () => [...jobsOfSteps(state, tasks), ...recurringJobs(state)]
    return { steps, others: (await loops.attempt('plan the mirrors and backups', plan)) ?? [] }
  }

  /** Interrupts the attempts whose jobs have ended, changed or moved, and forgets obsolete failures. */
  #dropObsolete(all: readonly Job[], isOwn: (job: Job) => boolean): void {
    const jobs = new Map(all.map(job => [job.id, job]))
    for (const running of this.#running.values()) {
      const planned = jobs.get(running.job.id)
      if (planned?.version !== running.job.version || !isOwn(planned)) running.stop.abort()
      // A job can become more urgent while it runs.
      else running.job = planned
    }
    for (const id of this.#failures.keys()) if (!jobs.has(id)) this.#failures.delete(id)
  }

  /** Starts those of the `ready` jobs that have their turn, and returns the queues in which others wait. */
  #takeTurns(state: ClusterState, ready: readonly Job[], nowMs: number): FullQueues {
    const runningJobs = () => [...this.#running.values()].map(one => one.job)
    const full: FullQueues = {}
    const projectOf = ready.some(job => job.volume) ? projectsOfJobs(state) : () => undefined
    for (const [name, waiting] of Map.groupBy(ready, queueOf)) {
      const runningHere = () => runningJobs().filter(job => queueOf(job) === name)
      const queue = [...runningHere(), ...waiting].map(job => ({
        ...job,
        project: projectOf(job),
        isRunning: this.#running.has(job.id),
      }))
      const { start, interrupt } = planTurns(queue, nowMs)
      for (const { id } of interrupt) this.#running.get(id)!.stop.abort()
      for (const job of start) void this.#attempt(job)
      if (start.length < waiting.length) full[name] = runningHere().map(job => job.id)
    }
    this.#order = byUrgency(runningJobs(), nowMs).map(job => job.id)
    return full
  }

  /**
   * Stores in the cluster state which job queues of this peer are full. The jobs do not wait for
   * this. After a failure, the next pass tries again.
   */
  async #publish(state: ClusterState, self: number, full: FullQueues): Promise<void> {
    const name = `${self}`
    if (this.#isPublishing || isDeepStrictEqual(fullQueues.get(state, name) ?? {}, full)) return
    this.#isPublishing = true
    const value = Object.keys(full).length > 0 ? full : undefined
    const isWritten = await this.#context.cluster
      .change(fullQueues.edit(name, () => value))
      .catch(() => false)
    this.#isPublishing = false
    if (isWritten) this.#loop.wake()
  }

  async #tidy(own: readonly Job[]): Promise<void> {
    const running = [...this.#running.values()]
      .map(one => one.job)
      .filter(job => job.kind === 'step')
    const ids = [...new Set([...own, ...running].map(job => job.id))]
    if (isDeepStrictEqual(ids, this.#tidiedFor)) return
    for (const kind of this.#context.kinds) await kind.tidy?.(ids)
    this.#tidiedFor = ids
  }

  /**
   * Returns how long a failed job must still wait before its next attempt. The operator can shorten
   * that by clearing the job's error.
   */
  #backoffLeftMs({ id, kind, status, retryMsMax = Infinity }: Job): number {
    const failure = this.#failures.get(id)
    if (!failure) return 0
    const backoff = backoffs[kind] ?? targetBackoff
    const delayMs = backoff.delayMs(status?.error === null ? 1 : failure.count)
    return failure.atMs + Math.min(delayMs, retryMsMax) - this.#context.clock.monotonicMs()
  }

  async #attempt(job: Job): Promise<void> {
    invariant(!this.#running.has(job.id), 'a peer runs one attempt of a job at a time')
    const { clock, selfId } = this.#context
    const stop = new AbortController()
    this.#running.set(job.id, { job, stop })
    const { signal } = stop
    const rank = () => this.#order.indexOf(job.id)
    const pace = (bytes: number) =>
      this.#bandwidth.use({ limits: job.limits ?? [], rank }, bytes, signal)
    const attempt: Attempt = { signal, pace, progress: () => null, hasAdvanced: false }
    const replan = async (state: ClusterState) =>
      (await this.#plan(state, selfId()!)).others.find(one => one.id === job.id)
    try {
      await (job.report ? runReporting(this.#context, job, attempt, replan) : job.run(attempt))
      this.#failures.delete(job.id)
    } catch {
      // The job has recorded its error.
      const earlier = attempt.hasAdvanced ? 0 : (this.#failures.get(job.id)?.count ?? 0)
      if (!signal.aborted)
        this.#failures.set(job.id, { count: earlier + 1, atMs: clock.monotonicMs() })
    } finally {
      this.#running.delete(job.id)
      this.#loop.wake()
    }
  }
}

function projectsOfJobs(state: ClusterState): (job: Job) => string | undefined {
  const lookup = projectLookup(state)
  const names = new Map(state.volumes.map(one => [one.id, one.name]))
  return ({ volume = 0 }) => lookup(names.get(volume) ?? '')?.name
}
