// Remembers the background tasks that have ended. Running tasks are derived from the current state and
// leave no trace, so `TrendRecorder` shows this log the list at intervals.
import type { ClusterState } from '../../../data/state.ts'
import { taskName, taskOutcomes } from '../../../state/documents/tasks.ts'
import { outcomeView } from '../../tasks/recorded-tasks.ts'
import type { TaskView } from '../../tasks/task-view.ts'

/** A task and the cluster times, in ms, between which it was listed. */
export interface FinishedTask extends Pick<TaskView, 'id' | 'kind' | 'total' | 'unit' | 'message'> {
  /**
   * How the task has ended. It is `ended` if the task just disappeared, which happens both when it
   * is complete and when it is cancelled.
   */
  state: string
  started_ms: number
  ended_ms: number
}

/** The tasks that are being followed, and those that have ended, oldest first. */
export interface TaskLog {
  listed: FinishedTask[]
  finished: FinishedTask[]
}

const finishedMax = 200
/** The kinds of tasks that recur in every interval, and would soon displace all others from the log. */
const routineKinds = ['backup', 'mirror']
const finalStates = ['done', 'failed', 'cancelled']

/** Returns the log after `tasks` were listed at the cluster time `nowMs`. */
export function observeTasks(log: TaskLog, tasks: readonly TaskView[], nowMs: number): TaskLog {
  const known = new Map(log.listed.map(task => [task.id, task]))
  const isFinal = (task?: FinishedTask) => task !== undefined && finalStates.includes(task.state)
  const notable = tasks.filter(task => !routineKinds.includes(task.kind) && !task.started_at)
  const listed = notable.map(({ id, kind, state, total, unit, message }) => {
    const started_ms = known.get(id)?.started_ms ?? nowMs
    return { id, kind, state, total, unit, message, started_ms, ended_ms: nowMs }
  })
  const ids = new Set(listed.map(task => task.id))
  const ended = [
    ...listed.filter(task => isFinal(task) && !isFinal(known.get(task.id))),
    ...log.listed
      .filter(task => !ids.has(task.id) && !isFinal(task))
      // The last message described its progress.
      .map(task => ({ ...task, state: 'ended', message: null, ended_ms: nowMs })),
  ]
  return { listed, finished: [...log.finished, ...ended].slice(-finishedMax) }
}

/** Adds the outcomes in the cluster state to the `logged` tasks. An outcome replaces the entry of its work. */
export function withOutcomes(logged: readonly FinishedTask[], state: ClusterState): FinishedTask[] {
  const outcomes = [...taskOutcomes.all(state).values()].map(outcome => {
    const { id, kind, state, total, unit, message } = outcomeView(outcome)
    const { started_ms, ended_ms } = outcome
    return { id, kind, state, total, unit, message, started_ms, ended_ms }
  })
  const byName = Map.groupBy(outcomes, one => taskName(one.id))
  const hasOutcome = ({ id, started_ms, ended_ms }: FinishedTask) =>
    byName.get(id)?.some(one => one.started_ms <= ended_ms && started_ms <= one.ended_ms)
  const all = [...logged.filter(one => !hasOutcome(one)), ...outcomes]
  return all.sort((a, b) => a.ended_ms - b.ended_ms)
}
