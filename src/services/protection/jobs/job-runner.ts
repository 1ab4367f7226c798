// Runs the jobs that `peerOf` gives to this peer. It starts those that are due and have their turn,
// interrupts those that have changed or moved, retries failures with a backoff, and records progress and
// errors in the cluster state.

import { isDeepStrictEqual } from 'node:util'
import { Backoff } from '../../../common/backoff.ts'
import type { Clock } from '../../../common/clock.ts'
import { toShoalError } from '../../../common/errors.ts'
import { invariant } from '../../../common/invariant.ts'
import type { Log } from '../../../common/log.ts'
import type { Loop, Loops } from '../../../common/loop.ts'
import { stateAgeMsMax } from '../../../common/loop.ts'
import { whileTicking } from '../../../common/ticking.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import type { ClusterState, JobError, JobStatus } from '../../../data/state.ts'
import { projectLookup } from '../../../state/documents/projects.ts'
import { restoreJobId } from '../../../state/sites.ts'
import { Bandwidth } from './bandwidth.ts'
import { type Attempt, afterOtherSnapshots, type Job, type SiteContext } from './job.ts'
import { type FullQueues, fullQueues, peerOf, queueOf } from './queues.ts'
import { byUrgency, planTurns } from './turns.ts'

const passGapMs = { min: 200, max: 60_000 }
const mirrorBackoff = new Backoff(1_000, 30_000)
/**
 * The delay before a failed backup is tried again. It grows to minutes, because each attempt may
 * download or upload a part, which a provider charges for.
 */
const backupBackoff = new Backoff(1_000, 300_000)
const reportMs = 3_000
/**
 * The longest text in the status of a job, in characters. The cluster state accepts 1,024 bytes,
 * and a character has at most three.
 */
const textLengthMax = 340

function projectsOfJobs(state: ClusterState): (job: Job) => string | undefined {
  const lookup = projectLookup(state)
  const names = new Map(state.volumes.map(one => [one.id, one.name]))
  return ({ volume = 0 }) => lookup(names.get(volume) ?? '')?.name
}

/** Runs the backup, restore, verification and mirror jobs that are assigned to this peer. */
export class JobRunner {
  readonly #cluster: ClusterPort
  readonly #clock: Clock
  readonly #selfId: () => number | null
  readonly #plan: (state: ClusterState) => Job[]
  readonly #running = new Map<string, { job: Job; stop: AbortController }>()
  /** The consecutive failures of each job, and the monotonic time of the last. */
  readonly #failures = new Map<string, { count: number; atMs: number }>()
  readonly #bandwidth: Bandwidth
  /** The IDs of the running jobs as of the last pass, the most urgent first. */
  #order: string[] = []
  #isPublishing = false
  #log: Log | undefined
  #loop: Loop | undefined

  constructor(context: SiteContext, plan: (state: ClusterState) => Job[]) {
    this.#cluster = context.cluster
    this.#clock = context.clock
    this.#selfId = context.selfId
    this.#plan = plan
    this.#bandwidth = new Bandwidth(context.clock)
  }

  start(log: Log, loops: Loops): void {
    this.#log = log
    this.#loop = loops.create({
      task: 'plan the mirrors and backups',
      pass: async () => Math.min(await this.#pass(), passGapMs.max),
      retryMs: mirrorBackoff.maxMs,
      gapMs: passGapMs.min,
    })
    loops.onChange(() => this.wake())
    loops.onStop(() => this.stop())
  }

  /** Schedules a pass. Call it after every change of the cluster state. */
  wake(): void {
    this.#interruptRestores().catch(() => undefined)
    this.#loop?.wake()
  }

  stop(): void {
    this.#log = undefined
    this.#loop?.stop()
    for (const { stop } of this.#running.values()) stop.abort()
  }

  /**
   * Stops the running restores that the cluster no longer wants. A restore finds its export by
   * name, so it must not wait for the next pass after it was cancelled or finished elsewhere: a
   * client's export may take that name.
   */
  async #interruptRestores(): Promise<void> {
    const running = [...this.#running.values()].filter(one => one.job.kind === 'restore')
    if (running.length === 0) return
    const { restores } = (await this.#cluster.state()).sites
    const wanted = new Set(restores.filter(one => !one.is_done).map(restoreJobId))
    for (const { job, stop } of running) if (!wanted.has(job.id)) stop.abort()
  }

  /** Starts the jobs that are due, and returns the time until the next one is. */
  async #pass(): Promise<number> {
    // An attempt that ends during this pass may have finished its job after the state was read.
    // It then wakes the runner, and the next pass decides.
    const wasRunning = new Set(this.#running.keys())
    const self = this.#selfId()
    const state = self === null ? null : await this.#cluster.state(stateAgeMsMax)
    const isVoter = state !== null && !state.removed && state.voters.includes(self!)
    const all = isVoter ? this.#plan(state) : []
    const jobs = new Map(all.map(job => [job.id, job]))
    const isOwn = (job: Job) => peerOf(state!, job) === self
    for (const running of this.#running.values()) {
      const planned = jobs.get(running.job.id)
      if (planned?.version !== running.job.version || !isOwn(planned)) running.stop.abort()
      // A job can become more urgent while it runs.
      else running.job = planned
    }
    for (const id of this.#failures.keys()) if (!jobs.has(id)) this.#failures.delete(id)
    if (!isVoter) return Infinity
    const nowMs = all.length > 0 ? await this.#cluster.nowMs() : 0
    const waitMsOf = (job: Job) => Math.max(job.dueMs - nowMs, this.#backoffLeftMs(job))
    const due = all.filter(job => !wasRunning.has(job.id) && waitMsOf(job) <= 0 && isOwn(job))
    if (this.#log) void this.#publish(state, this.#takeTurns(state, due, nowMs))
    return all.map(waitMsOf).reduce((min, ms) => (ms > 0 ? Math.min(min, ms) : min), Infinity)
  }

  /** Starts those of the `due` jobs that have their turn, and returns the queues in which others wait. */
  #takeTurns(state: ClusterState, due: readonly Job[], nowMs: number): FullQueues {
    const runningJobs = () => [...this.#running.values()].map(one => one.job)
    const full: FullQueues = {}
    const projectOf = due.length > 0 ? projectsOfJobs(state) : () => undefined
    for (const [name, waiting] of Map.groupBy(due, queueOf)) {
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
  async #publish(state: ClusterState, full: FullQueues): Promise<void> {
    const name = `${this.#selfId()}`
    if (this.#isPublishing || isDeepStrictEqual(fullQueues.get(state, name) ?? {}, full)) return
    this.#isPublishing = true
    const value = Object.keys(full).length > 0 ? full : undefined
    const isWritten = await this.#cluster
      .change(fullQueues.edit(name, () => value))
      .catch(() => false)
    this.#isPublishing = false
    if (isWritten) this.wake()
  }

  /**
   * Returns how long a failed job must still wait before its next attempt. The operator can shorten
   * that by clearing the job's error.
   */
  #backoffLeftMs({ id, kind, status }: Job): number {
    const failure = this.#failures.get(id)
    if (!failure) return 0
    const backoff = kind === 'mirror' ? mirrorBackoff : backupBackoff
    const delayMs = backoff.delayMs(status.error ? failure.count : 1)
    return failure.atMs + delayMs - this.#clock.monotonicMs()
  }

  async #attempt(job: Job): Promise<void> {
    invariant(!this.#running.has(job.id), 'a peer runs one attempt of a job at a time')
    const stop = new AbortController()
    this.#running.set(job.id, { job, stop })
    const { signal } = stop
    const rank = () => this.#order.indexOf(job.id)
    const pace = (bytes: number) =>
      this.#bandwidth.use({ limits: job.limits ?? [], rank }, bytes, signal)
    const attempt: Attempt = { signal, pace, progress: () => null, hasAdvanced: false }
    let recorded = job.status
    const record = async (status: JobStatus) => {
      if (stop.signal.aborted || JSON.stringify(status) === JSON.stringify(recorded)) return
      await this.#cluster.change(await job.report(status))
      recorded = status
    }
    const recordProgress = async () => {
      const progress = attempt.progress()
      // An earlier error is obsolete once data moves again.
      if (progress) await record({ progress, error: progress[0] > 0 ? null : recorded.error })
    }
    const run = () => afterOtherSnapshots(this.#cluster, signal, () => job.run(attempt))
    try {
      await whileTicking(reportMs, recordProgress, run)
      this.#failures.delete(job.id)
      await record({ progress: null, error: null }).catch(() => undefined)
    } catch (thrown) {
      if (!signal.aborted && (await this.#hasEndedUnnoticed(job.id, thrown))) {
        this.#failures.delete(job.id)
        return
      }
      const isStuck = recorded.error && !attempt.hasAdvanced
      const count = (isStuck ? (this.#failures.get(job.id)?.count ?? 0) : 0) + 1
      const error = toJobError(thrown)
      if (!stop.signal.aborted && error.message !== recorded.error?.message)
        this.#log?.warn(
          { job: job.id, ...(error.code === 'internal' && { err: thrown }) },
          error.message,
        )
      // The operator may have cleared the recorded error meanwhile.
      recorded = (await this.#current(job.id))?.status ?? recorded
      await record({ progress: null, error }).catch(() => undefined)
      if (!stop.signal.aborted)
        this.#failures.set(job.id, { count, atMs: this.#clock.monotonicMs() })
    } finally {
      this.#running.delete(job.id)
      this.wake()
    }
  }

  /**
   * Returns whether an attempt has failed only because the reply to its last command was lost. The job then
   * has no work left, so no retry would ever clear a recorded error.
   */
  async #hasEndedUnnoticed(id: string, thrown: unknown): Promise<boolean> {
    if (!['timeout', 'unavailable'].includes(toShoalError(thrown).code)) return false
    try {
      await this.#cluster.catchUp()
      const job = this.#plan(await this.#cluster.state()).find(one => one.id === id)
      return !job || job.dueMs > (await this.#cluster.nowMs())
    } catch {
      // Without a leader, the outcome is still unknown.
      return false
    }
  }

  async #current(id: string): Promise<Job | undefined> {
    const state = await this.#cluster.state().catch(() => undefined)
    return state && this.#plan(state).find(job => job.id === id)
  }
}

function toJobError(thrown: unknown): JobError {
  const { code, message, why, next, data } = toShoalError(thrown)
  const shorten = (text: string) => text.slice(0, textLengthMax).toWellFormed()
  return {
    code,
    message: shorten(why ? `${message}: ${why}` : message),
    next: data?.repeat_advised
      ? 'correct the cause if it persists; the job retries by itself'
      : next && shorten(next),
  }
}
