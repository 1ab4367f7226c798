// Presents the jobs for which a task waits, as the progress of that task.

import { isErrorCode } from '../../../common/errors.ts'
import type { JobStatus } from '../../../data/state.ts'
import type { Wait } from '../../tasks/task-kind.ts'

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
