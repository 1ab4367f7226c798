// Turns the present step or undo of each task into a job for `TaskRunner`, and fences its commits
// (docs/internals/tasks.md). It also decides whether a step that has failed is repeated or undone.

import type { Clock } from '../../common/clock.ts'
import { isOutage, ShoalError, toShoalError } from '../../common/errors.ts'
import type { Log } from '../../common/log.ts'
import type { Loops } from '../../common/loop.ts'
import { mutant } from '../../common/mutants.ts'
import { whileTicking } from '../../common/ticking.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState } from '../../data/state.ts'
import type { Decide, Write } from '../../data/transaction.ts'
import {
  type Ending,
  type TaskProgress,
  type TaskRecord,
  taskRecords,
  toTaskError,
} from '../../state/documents/tasks.ts'
import type { Job } from './job.ts'
import { CancelledElsewhere, type RunningTask, type TaskServices } from './task-kind.ts'
import { afterStep, isSameAttempt, peerOfTask, type Task, waitOf } from './task-steps.ts'

const reportMs = 2_000
/**
 * How long an obsolete attempt may take to stop. After that it is left behind, and its fence keeps it
 * harmless.
 */
const stopMs = 10_000

/** What the steps run with. */
export interface StepContext {
  cluster: ClusterPort
  clock: Clock
  log: Log
  loops: Loops
  services: TaskServices
  /** Returns whether the process is shutting down, which no timer may delay. */
  isStopped: () => boolean
}

/** Returns the job of a task. If another peer has had the task, the job only takes it over. */
export function stepJob(context: StepContext, state: ClusterState, task: Task): Job {
  const { record } = task
  const peer = peerOfTask(state, task)
  const work = (signal: AbortSignal) =>
    peer === record.peer
      ? unlessHung(context, runStep(context, task, signal), signal)
      : context.cluster.change(now => rewrite(now, record, { peer: peer! }))
  return {
    id: record.id,
    kind: 'step',
    destination: '',
    peer,
    dueMs: waitOf(state, task) ? Infinity : 0,
    version: `${record.peer} ${record.step} ${record.ending !== undefined}`,
    run: async ({ signal }) => {
      const failure = await work(signal).then(
        () => undefined,
        thrown => recordFailure(context, task, thrown, signal),
      )
      // The status reports a step that keeps failing.
      await context.loops.attempt(
        `continue ${record.title}`,
        () => failure && Promise.reject(failure),
      )
      if (failure) throw failure
    },
  }
}

/** Waits for an attempt, but only for `stopMs` after `signal`. A step that hangs must not block its undo. */
async function unlessHung(
  { clock, isStopped }: StepContext,
  attempt: Promise<void>,
  signal: AbortSignal,
): Promise<void> {
  const givenUp = Promise.withResolvers<void>()
  let cancelTimer: (() => void) | undefined
  const startTimer = () => {
    if (!isStopped()) cancelTimer = clock.after(stopMs, givenUp.resolve)
  }
  signal.addEventListener('abort', startTimer)
  try {
    await Promise.race([attempt, givenUp.promise])
  } finally {
    signal.removeEventListener('abort', startTimer)
    cancelTimer?.()
  }
}

async function runStep(context: StepContext, { record, kind }: Task, signal: AbortSignal) {
  const { cluster, services } = context
  const step = kind.steps[record.step]!
  // The last of its jobs would have ended the task.
  if (step.jobs && !record.ending) throw new CancelledElsewhere()
  let progress: TaskProgress | undefined
  const task: RunningTask<never> = {
    id: record.id,
    data: record.data as never,
    signal,
    services,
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
    if (!isSameAttempt(taskRecords.get(await cluster.state(), record.id), record)) return
  }
  // A step that only waits is complete if it still has nothing to wait for at the commit.
  const completion = (state: ClusterState) =>
    !work && waitOf(state, { record, kind }) ? [] : task.complete(state)
  await cluster.asLongAs(fence, () => cluster.change(completion))
}

/** Begins to undo a task, or notes an error after which its step is repeated. Returns such an error. */
async function recordFailure(
  { cluster, log }: StepContext,
  { record, kind }: Task,
  thrown: unknown,
  signal: AbortSignal,
): Promise<ShoalError | undefined> {
  if (signal.aborted || thrown instanceof ObsoleteAttempt) return undefined
  const converted = toShoalError(thrown)
  const { code, message, data } = converted
  const isAbandoned = thrown instanceof CancelledElsewhere
  if (!isAbandoned)
    log.warn({ task: record.id, ...(code === 'internal' && { err: thrown }) }, message)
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
