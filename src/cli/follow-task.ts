// Waits for a task of the cluster, and shows its progress. Interrupting the command does not affect the task.
import type { ApiClient } from '../api/client.ts'
import type { Reply } from '../api/contract.ts'
import { sleep } from '../common/clock.ts'
import { ShoalError } from '../common/errors.ts'
import { Progress } from '../common/text/progress.ts'

type Task = Reply<'task.show'>

/** The first polls come quickly, because most tasks are short. */
const pollMs = { first: 25, max: 500 }
const stalledStates = ['blocked', 'paused', 'no_space', 'retrying']

/**
 * Returns the outcome of a task once it has succeeded. `note` receives each new reason for a stall. Without
 * it, no progress is shown either.
 * @throws ShoalError with the error of a task that has failed; `conflict` if it was cancelled.
 */
export async function followTask(
  api: ApiClient,
  id: string,
  note: ((text: string) => void) | null,
): Promise<Task> {
  let shown: Task | undefined
  let bar: Progress | undefined
  for (let delayMs = pollMs.first; ; delayMs = Math.min(2 * delayMs, pollMs.max)) {
    const task = await api.call('task.show', { params: { id } })
    if (task.ended_at !== undefined) {
      if (task.state === 'done' && shown) bar?.update(shown.total, shown.total)
      return requireSuccess(task)
    }
    const isNew = task.message !== shown?.message
    if (isNew && shown && shown.total > 0) bar?.update(shown.total, shown.total)
    if (isNew) bar = undefined
    if (stalledStates.includes(task.state)) {
      if (isNew) note?.(task.message!)
    } else if (note && task.done > 0) {
      bar ??= new Progress(task.message!, task.unit === 'bytes' ? 'bytes' : 'items')
      bar.update(task.done, task.total || null)
    }
    shown = task
    await sleep(delayMs)
  }
}

function requireSuccess(task: Task): Task {
  if (task.state === 'done') return task
  if (!task.error)
    throw new ShoalError('conflict', task.message!, {
      next: 'see who has done that: shoal history',
    })
  const { code, message, why, hint } = task.error
  // Without the name of the task, what remains after a cancellation would not say what has happened.
  throw new ShoalError(code, task.state === 'cancelled' ? task.message! : message, {
    why,
    next: hint,
    data: { task: task.id },
  })
}
