// Shows the progress of a task that copies data: a flatten, a change of policy, or the replacement of
// a peer.
import type { ApiClient } from '../api/client.ts'
import { sleep } from '../common/clock.ts'
import type { Progress } from '../common/text/progress.ts'

const pollMs = 500

/** Updates `progress`, and passes each new stall or pause to `note`, until the task is no longer listed. */
export async function followSweep(
  api: ApiClient,
  taskId: string,
  progress: Progress | null,
  note: (text: string) => void,
): Promise<void> {
  let lastStall: string | null = null
  let total = 100
  for (;;) {
    await sleep(pollMs)
    const task = (await api.call('task.list')).find(one => one.id === taskId)
    total = task?.total ?? total
    progress?.update(task?.done ?? total, total)
    if (!task) return
    const stall = ['blocked', 'paused', 'no_space'].includes(task.state) ? task.message : null
    if (stall !== null && stall !== lastStall) note(stall)
    lastStall = stall
  }
}
