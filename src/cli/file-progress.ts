// Shows the progress of the commands that write a disk's file in full, which can take a long time.
import type { ApiClient } from '../api/client.ts'
import { sleep } from '../common/clock.ts'
import { Progress } from '../common/text/progress.ts'

const progressEveryMs = 500

/** Shows the task that fills the file at `path` until `request` ends, and returns its result. */
export async function withFileProgress<T>(
  api: ApiClient,
  path: string,
  request: Promise<T>,
): Promise<T> {
  const ended = new AbortController()
  const progress = new Progress(path, 'bytes')
  const end = () => ended.abort()
  request.then(end, end)
  while (!ended.signal.aborted) {
    await sleep(progressEveryMs, ended.signal)
    if (ended.signal.aborted) break
    const tasks = await api.call('task.list').catch(() => [])
    const task = tasks.find(one => one.id === path && one.state === 'running')
    if (task) progress.update(task.done, task.total)
  }
  return request
}
