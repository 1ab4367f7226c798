// Shows the progress of a task in which a volume's head copies its data: a flatten or a change of
// policy.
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
  for (;;) {
    await sleep(pollMs)
    const task = (await api.call('task.list')).find(one => one.id === taskId)
    progress?.update(task?.done ?? 100, 100)
    if (!task) return
    const stall = ['blocked', 'paused'].includes(task.state) ? task.message : null
    if (stall !== null && stall !== lastStall) note(stall)
    lastStall = stall
  }
}
