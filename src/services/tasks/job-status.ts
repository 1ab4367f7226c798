// Records the progress and the error of a job that copies data, and presents them as those of its task.

import { isErrorCode, toShoalError } from '../../common/errors.ts'
import type { Log } from '../../common/log.ts'
import { whileTicking } from '../../common/ticking.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState, JobError, JobStatus } from '../../data/state.ts'
import { type Attempt, afterOtherSnapshots, type Job } from './job.ts'
import type { Wait } from './task-kind.ts'

const reportMs = 3_000
/**
 * The longest text in the status of a job, in characters. The cluster state accepts 1,024 bytes,
 * and a character has at most three.
 */
const textLengthMax = 340

/** Returns a job as it is planned in `state`, or undefined if it has ended. */
type Replan = (state: ClusterState) => Promise<Job | undefined>

/** Runs an attempt of a job that has a `status`, and keeps that current. @throws The error of the job. */
export async function runReporting(
  { cluster, log }: { cluster: ClusterPort; log: Log },
  job: Job,
  attempt: Attempt,
  replan: Replan,
): Promise<void> {
  const { signal } = attempt
  let recorded = job.status!
  const record = async (status: JobStatus) => {
    if (signal.aborted || JSON.stringify(status) === JSON.stringify(recorded)) return
    await cluster.change(state => job.report!(status, state))
    recorded = status
  }
  const recordProgress = async () => {
    const progress = attempt.progress()
    // An earlier error is obsolete once data moves again.
    if (progress) await record({ progress, error: progress[0] > 0 ? null : recorded.error })
  }
  const run = () => afterOtherSnapshots(cluster, signal, () => job.run(attempt))
  try {
    await whileTicking(reportMs, recordProgress, run)
    await record({ progress: null, error: null }).catch(() => undefined)
  } catch (thrown) {
    if (signal.aborted) throw thrown
    if (await hasEndedUnnoticed(thrown, cluster, replan)) return
    attempt.hasAdvanced ||= recorded.error === null
    const error = toJobError(thrown)
    const fields = { task: job.task ?? job.id, ...(error.code === 'internal' && { err: thrown }) }
    if (!signal.aborted && error.message !== recorded.error?.message)
      log.warn(fields, error.message)
    // The operator may have cleared the recorded error meanwhile.
    recorded = (await cluster.state().then(replan, () => undefined))?.status ?? recorded
    await record({ progress: null, error }).catch(() => undefined)
    throw thrown
  }
}

/**
 * Returns whether an attempt has failed only because the reply to its last command was lost. The job then
 * has no work left, so no retry would ever clear a recorded error.
 */
async function hasEndedUnnoticed(thrown: unknown, cluster: ClusterPort, replan: Replan) {
  if (!['timeout', 'unavailable'].includes(toShoalError(thrown).code)) return false
  try {
    await cluster.catchUp()
    const job = await replan(await cluster.state())
    return !job || job.dueMs > (await cluster.nowMs())
  } catch {
    // Without a leader, the outcome is still unknown.
    return false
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

/**
 * Returns the sum of the progress of `jobs` and the first of their errors, or undefined if there
 * are none.
 */
export function jobsWait(
  message: string,
  jobs: readonly { status: JobStatus }[],
): Wait | undefined {
  if (jobs.length === 0) return undefined
  const sum = (at: 0 | 1) => jobs.reduce((all, job) => all + (job.status.progress?.[at] ?? 0), 0)
  const wait: Wait = { message, done: sum(0), total: sum(1), unit: 'bytes' }
  const failure = jobs.find(job => job.status.error)?.status.error
  if (!failure) return wait
  const code = isErrorCode(failure.code) ? failure.code : 'io'
  const error = { code, message: failure.message, why: null, hint: failure.next }
  return { ...wait, state: 'retrying', message: `${message}; ${failure.message}`, error }
}
