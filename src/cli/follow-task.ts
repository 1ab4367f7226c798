// Waits for a task of the cluster or for a mirror, and turns its failure into the error of the command.
import type { ApiClient } from '../api/client.ts'
import type { Reply } from '../api/contract.ts'
import { ShoalError } from '../common/errors.ts'
import { attemptError, follow, type Sighting } from '../common/follow.ts'

type Task = Reply<'task.show'>
type Mirror = Reply<'mirror.show'>

const stalledStates = ['blocked', 'paused', 'no_space', 'retrying']

/**
 * Returns the outcome of a task once it has succeeded. `note` receives each new reason for a stall. Without
 * it, no progress is shown either. With `stopsAtFault`, it does not wait for a retry or for the operator.
 * @throws ShoalError with the error of a task that has failed; `conflict` if it was cancelled.
 */
export function followTask(
  api: Pick<ApiClient, 'call'>,
  id: string | null | undefined,
  note: ((text: string) => void) | null,
  { label, stopsAtFault = false }: { label?: string; stopsAtFault?: boolean } = {},
): Promise<Task> {
  if (!id) {
    throw new ShoalError('unsupported', 'the work has begun, but has no task to wait for', {
      why: 'the peer that has started it runs an earlier release',
      next: 'see its progress: shoal task list',
    })
  }
  const describe = (task: Task) => {
    if (task.state === 'done') return null
    if (task.ended_at !== undefined) throw failureOf(task)
    if (stopsAtFault && task.error) throw attemptError({ ...task.error, next: task.error.hint })
    if (stopsAtFault && task.state === 'blocked')
      throw new ShoalError('conflict', task.message!, { next: `shoal task show ${id}` })
    return sightingOf(task, note && (label ?? task.message))
  }
  return follow(() => api.call('task.show', { params: { id } }), describe, note)
}

/** Returns what is shown of an unfinished task. */
export function sightingOf(task: Task, label: string | null): Sighting {
  const { done, total, unit, message } = task
  if (stalledStates.includes(task.state)) return { label, stall: message }
  return { label, progress: done > 0 ? { done, total: total || null, unit } : null }
}

function failureOf({ id, state, message, error }: Task): ShoalError {
  if (!error)
    return new ShoalError('conflict', message!, { next: 'see who has done that: shoal history' })
  // Without the name of the task, what remains after a cancellation would not say what has happened.
  return new ShoalError(error.code, state === 'cancelled' ? message! : error.message, {
    why: error.why,
    next: error.hint,
    data: { task: id },
  })
}

/**
 * Shows the progress of the mirror `name` until `isDone` accepts it, and returns its final state.
 * @throws ShoalError with the error of an attempt that has failed; `conflict` if the mirror is paused.
 */
export function followMirror(
  api: ApiClient,
  name: string,
  isQuiet: boolean,
  isDone: (mirror: Mirror) => boolean,
): Promise<Mirror> {
  const describe = (mirror: Mirror) => {
    if (isDone(mirror)) return null
    if (mirror.paused && mirror.role !== 'yielding') {
      throw new ShoalError('conflict', `mirror ${name} was paused`, {
        next: `shoal mirror set ${name} --no-pause`,
      })
    }
    if (mirror.error) throw attemptError(mirror.error)
    return { label: isQuiet ? null : `mirror ${name}`, progress: mirror.progress }
  }
  return follow(() => api.call('mirror.show', { params: { name } }), describe)
}
