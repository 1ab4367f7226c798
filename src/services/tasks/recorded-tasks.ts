// Tracks, shows and cancels the tasks that have a record, and their outcomes. The other tasks are derived
// from the state of what they work on. `TaskControl` combines both.

import { ShoalError } from '../../common/errors.ts'
import type { Caller } from '../../common/roles.ts'
import type { ClusterPort } from '../../data/cluster-port.ts'
import type { ClusterState } from '../../data/state.ts'
import {
  cancelTask,
  isVisibleWith,
  type NewTask,
  newTaskId,
  startTask,
  type TaskOutcome,
  taskName,
  taskOutcomes,
  taskRecords,
} from '../../state/documents/tasks.ts'
import type { TaskKind } from './task-kind.ts'
import { type Task, tasksIn, waitOf } from './task-steps.ts'
import type { TaskView } from './task-view.ts'

/** How long a cancellation waits for the undo. */
const undoMs = 10_000
const unmeasured = { rate: null, eta_seconds: null, members_left: null }

/** The service for recorded tasks. A caller with a prefix gets only those that such a caller has started. */
export class RecordedTasks {
  readonly #cluster: ClusterPort
  /** All kinds of tasks. */
  readonly kinds: readonly TaskKind[]
  /** Returns the ID of this peer, which runs the tasks that it starts. */
  readonly selfId: () => number | null

  constructor(cluster: ClusterPort, kinds: readonly TaskKind[], selfId: () => number | null) {
    this.selfId = selfId
    this.#cluster = cluster
    this.kinds = kinds
  }

  /**
   * Starts a task on this peer for work that has already begun outside the cluster state, and returns its
   * ID. If it cannot be recorded, as without a leader, the work continues without one.
   */
  async track<Data>(
    name: string,
    task: Pick<NewTask<Data>, 'kind' | 'title' | 'data'>,
  ): Promise<string | undefined> {
    if (!(await this.#cluster.state()).reachable) return undefined
    const own = { ...task, id: newTaskId(name), peer: this.selfId()!, destinations: [] }
    const started = this.#cluster.change(state => startTask(state, own))
    return started.then(
      () => own.id,
      () => undefined,
    )
  }

  /** Returns the latest outcome of a task that was known by `name`. */
  async lastOutcome(name: string, prefix: Caller['prefix']): Promise<TaskView | undefined> {
    const state = await this.#cluster.state()
    const [last] = [...taskOutcomes.all(state).values()]
      .filter(one => taskName(one.id) === name || one.other_names?.includes(name))
      .filter(one => isVisibleWith(state, prefix, one))
      .sort((a, b) => b.ended_ms - a.ended_ms)
    return last && outcomeView(last)
  }

  /** Returns the unfinished tasks, except those whose work is listed by itself. */
  listIn(state: ClusterState, prefix: Caller['prefix'] = null): TaskView[] {
    return this.#unfinished(state, prefix)
      .filter(({ kind }) => !kind.listedAs)
      .map(task => viewOf(state, task))
  }

  /** Returns all recorded tasks and all outcomes, oldest first. */
  async history(prefix: Caller['prefix']): Promise<TaskView[]> {
    const state = await this.#cluster.state()
    const outcomes = [...taskOutcomes.all(state).values()]
    const all = [
      ...outcomes.filter(one => isVisibleWith(state, prefix, one)).map(outcomeView),
      ...this.#unfinished(state, prefix).map(task => viewOf(state, task)),
    ]
    return all.sort((a, b) => a.started_at!.localeCompare(b.started_at!))
  }

  /** Returns a task or its outcome by its ID. A name without the rest of the ID finds an unfinished task. */
  async find(id: string, prefix: Caller['prefix']): Promise<TaskView | undefined> {
    const state = await this.#cluster.state()
    const outcome = taskOutcomes.get(state, id)
    if (outcome && isVisibleWith(state, prefix, outcome)) return outcomeView(outcome)
    const task = this.#find(state, id, prefix)
    return task && viewOf(state, task)
  }

  /** Returns the newest task that will keep the outcome of the work which is listed as `name`. */
  async findByWork(name: string, prefix: Caller['prefix']): Promise<TaskView | undefined> {
    const state = await this.#cluster.state()
    const [newest] = this.#unfinished(state, prefix)
      .filter(task => !task.record.is_automatic && workOf(state, task).includes(name))
      .sort((a, b) => b.record.started_ms - a.record.started_ms)
    return newest && viewOf(state, newest)
  }

  /** Returns the names under which the work of the unfinished task `id` is listed. */
  async workOf(id: string): Promise<string[]> {
    const state = await this.#cluster.state()
    const task = this.#find(state, id, null)
    return task ? workOf(state, task) : []
  }

  /**
   * Makes an unfinished task undo its steps, and waits briefly for that. A dry run only checks.
   * The message of the result says what remains afterwards.
   * @throws ShoalError `refused` if it is too late.
   */
  async cancel(task: TaskView, isDryRun: boolean): Promise<TaskView> {
    const message = await this.#order(task.id, isDryRun)
    if (isDryRun) return { ...task, message }
    const read = async () => taskOutcomes.get(await this.#cluster.state(), task.id)
    const outcome = await this.#cluster.until(undoMs, read)
    return { ...(outcome ? outcomeView(outcome) : { ...task, state: 'undoing' }), message }
  }

  #order(id: string, isDryRun: boolean): Promise<string> {
    return this.#cluster.change(state => {
      const record = taskRecords.get(state, id)
      const kind = this.kinds.find(one => one.name === record?.kind)
      if (!record || !kind) {
        throw new ShoalError('refused', `${id} has already ended`, {
          next: `see its outcome: shoal task show ${id}`,
        })
      }
      if (record.ending) return { writes: [], reply: () => 'it is being undone already' }
      const effect = kind.cancellation(state, record.data as never)
      return { writes: isDryRun ? [] : cancelTask(state, record), reply: () => effect }
    })
  }

  #find(state: ClusterState, id: string, prefix: Caller['prefix']): Task | undefined {
    const isMeant = ({ record, kind }: Task) =>
      record.id === id || (!kind.listedAs && taskName(record.id) === id)
    return this.#unfinished(state, prefix).find(isMeant)
  }

  #unfinished(state: ClusterState, prefix: Caller['prefix']): Task[] {
    return tasksIn(state, this.kinds).filter(({ record }) => isVisibleWith(state, prefix, record))
  }
}

function workOf(state: ClusterState, { record, kind }: Task): string[] {
  return kind.listedAs?.(state, record.data as never, record.id) ?? []
}

function viewOf(state: ClusterState, task: Task): TaskView {
  const { id, kind, title, ending, progress, error, step, started_ms } = task.record
  const wait = waitOf(state, task)
  const shown = ending ? undefined : (wait ?? progress)
  const activity = ending ? 'undoing it' : (shown?.message ?? task.kind.steps[step]!.title)
  const remark = (error ?? ending?.error)?.message
  return {
    id,
    kind,
    state: ending ? 'undoing' : (wait?.state ?? (error ? 'retrying' : 'running')),
    done: shown?.done ?? 0,
    total: shown?.total ?? 0,
    unit: shown?.unit ?? 'items',
    message: `${title}: ${activity}${remark ? `; ${remark}` : ''}`,
    ...unmeasured,
    started_at: new Date(started_ms).toISOString(),
    ...(wait?.error && { error: wait.error }),
  }
}

function outcomeView(outcome: TaskOutcome): TaskView {
  const { id, kind, title, state, error, result } = outcome
  const endings = { done: 'has succeeded', cancelled: 'was cancelled', failed: 'has failed' }
  return {
    id,
    kind,
    state,
    done: state === 'done' ? 100 : 0,
    total: 100,
    unit: 'percent',
    message: `${title} ${endings[state]}${error ? `: ${error.message}` : ''}`,
    ...unmeasured,
    started_at: new Date(outcome.started_ms).toISOString(),
    ended_at: new Date(outcome.ended_ms).toISOString(),
    ...(error && { error }),
    ...(result && { result }),
  }
}
