// Waits for a job of a mirror, a backup or a restore, and shows its progress. The job belongs to the
// cluster, so interrupting the command does not affect it.
import type { ApiClient } from '../api/client.ts'
import type { Reply } from '../api/contract.ts'
import { sleep } from '../common/clock.ts'
import { isErrorCode, ShoalError } from '../common/errors.ts'
import { Progress } from '../common/text/progress.ts'

type Mirror = Reply<'mirror.show'>
type JobStatus = Pick<Mirror, 'progress' | 'error'>

const pollMs = 200

/**
 * Calls `read` until `isDone` accepts its result, and returns that. A null `label` hides the progress.
 * @throws ShoalError with the job's error, when an attempt has failed.
 */
export async function followJob<T extends JobStatus | undefined>(
  label: string | null,
  read: () => Promise<T>,
  isDone: (job: T) => boolean,
): Promise<T> {
  const bar = label === null ? null : new Progress(label, 'bytes')
  let total = 0
  for (; ; await sleep(pollMs)) {
    const job = await read()
    if (isDone(job)) {
      if (total > 0) bar?.update(total, total)
      return job
    }
    if (job?.error) {
      const { code, message, next } = job.error
      throw new ShoalError(isErrorCode(code) ? code : 'io', message, {
        why: 'this attempt has failed; the job retries in the background',
        next,
      })
    }
    // The total is zero until the job has measured its work, and if it has nothing to send.
    if (!job?.progress?.total) continue
    total = job.progress.total
    bar?.update(Math.min(job.progress.done, total - 1), total)
  }
}

/** Shows the progress of the mirror `name` until `isDone` accepts it, and returns its final state. */
export function followMirror(
  api: ApiClient,
  name: string,
  isQuiet: boolean,
  isDone: (mirror: Mirror) => boolean,
): Promise<Mirror> {
  const read = async () => {
    const mirror = await api.call('mirror.show', { params: { name } })
    if (!mirror.paused || isDone(mirror) || mirror.role === 'yielding') return mirror
    throw new ShoalError('conflict', `mirror ${name} was paused`, {
      next: `shoal mirror set ${name} --no-pause`,
    })
  }
  return followJob(isQuiet ? null : `mirror ${name}`, read, isDone)
}
