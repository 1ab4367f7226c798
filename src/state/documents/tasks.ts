// The records of the tasks that a request has started, and of their outcomes (docs/internals/tasks.md).
// A request writes the record, `TaskRunner` advances it, and the commit that ends the task replaces it
// by its outcome.

import type { Problem, ShoalError } from '../../common/errors.ts'
import { systemRandom } from '../../common/random.ts'
import type { DocumentWrite } from '../../data/command.ts'
import { Collection } from '../../data/documents.ts'
import type { ClusterState } from '../../data/state.ts'
import type { Write } from '../../data/transaction.ts'
import { awaitVolumes } from './awaited-volumes.ts'
import { type Project, projectLookup } from './projects.ts'
import { type Destination, reachOf, refuseLostProjects } from './task-destinations.ts'

/** The longest text in an error of a task, in characters. */
const textLengthMax = 1_000
/** The longest message of an event, in characters. */
const eventLengthMax = 340
const otherNamesMax = 32

/** What a task and its outcome have in common. */
export interface TaskHeader {
  /** `NAME~HEX`. The name, such as `import-db`, says what the task is about. */
  id: string
  kind: string
  /** Says what the task does, such as "the import of db". */
  title: string
  /** The further names under which its work is listed, such as those of the other volumes of a group. */
  other_names?: string[]
  /**
   * Set if a token with a prefix has started it. The ID of the project tells that from a later one with the
   * same prefix.
   */
  owner?: { prefix: string; project: number | null }
  started_ms: number
}

/** A task that has not ended. */
export interface TaskRecord<Data = unknown> extends TaskHeader {
  /** The request, and what the steps have noted. Every role can read it, so it has no secrets. */
  data: Data
  /** The position of the step that runs, or that is being undone. */
  step: number
  /** The ID of the peer that runs it. */
  peer: number
  /** The names of its destinations. A record of release 3.0 lacks them. */
  destinations?: string[]
  /** Set if a schedule has started it. No request waits for it, so it leaves no outcome. */
  is_automatic?: true
  /** Set once the task is being undone: how it will end. */
  ending?: Ending
  progress?: TaskProgress
  /** Why the last attempt of the step has failed. The step is tried again. */
  error?: TaskError
}

/** An error in the form that a record stores. */
export type TaskError = Omit<Problem, 'status' | 'data'>

/** How far a step has come. `total` is 0 if it is unknown. */
export interface TaskProgress {
  message: string
  done: number
  total: number
  unit: 'bytes' | 'items' | 'percent'
}

/** How a task ends. */
export interface Ending {
  state: 'done' | 'failed' | 'cancelled'
  error?: TaskError
  /** What the task has produced. The fields depend on its kind. */
  result?: Record<string, unknown>
}

/** A task that has ended. */
export interface TaskOutcome extends TaskHeader, Ending {
  ended_ms: number
}

/** The unfinished tasks, by ID. */
export const taskRecords = new Collection<TaskRecord>('task')
/** The outcomes, by the ID of their task. */
export const taskOutcomes = new Collection<TaskOutcome>('task-outcome')

/** What a request states about the task that it starts. */
export interface NewTask<Data>
  extends Pick<TaskRecord<Data>, 'title' | 'other_names' | 'data' | 'peer' | 'is_automatic'> {
  /** The ID, from `newTaskId`. */
  id: string
  /** Its `TaskKind`. The name alone will do if no step has a check. */
  kind: { name: string; steps?: readonly { check?: (state: ClusterState, data: Data) => void }[] }
  /**
   * What it will write to by name, from `destinationsOf`. Objects that it knows by their IDs need no
   * entry.
   */
  destinations: readonly Destination[]
  /** The position of its first step, if the request commits the work of the earlier ones. */
  step?: number
  /** The prefix to which the caller is limited. */
  prefix?: string | null | undefined
}

/** Returns a new ID for a task with a `name` such as `import-db`. */
export function newTaskId(name: string): string {
  return `${name}~${systemRandom.hex(6)}`
}

/** Returns the field for those of `names` that the ID of a task lacks. A large group keeps only its first. */
export function otherNames(id: string, names: string[]): Pick<TaskHeader, 'other_names'> {
  const other_names = names.filter(name => name !== taskName(id)).slice(0, otherNamesMax)
  return other_names.length > 0 ? { other_names } : {}
}

/** Returns the name in the ID of a task. */
export function taskName(id: string): string {
  return id.replace(/~[0-9a-f]{12}$/, '')
}

/**
 * Runs the checks of all steps, and returns the write that starts a task. A dry run calls it too, and drops
 * the write.
 * @throws The errors of the checks; ShoalError `conflict` if the project of a destination has been deleted.
 */
export function startTask<Data>(state: ClusterState, wanted: NewTask<Data>): DocumentWrite {
  const { prefix, step = 0, kind, destinations, ...task } = wanted
  refuseLostProjects(state, destinations)
  for (const { check } of kind.steps?.slice(step) ?? []) check?.(state, task.data)
  const owner = typeof prefix === 'string' && {
    owner: { prefix, project: projectId(state, prefix) },
  }
  return taskRecords.write(state, task.id, {
    ...task,
    ...owner,
    kind: kind.name,
    destinations: destinations.map(one => one.name),
    started_ms: state.time_ms,
    step,
  })
}

/** Returns the write that makes a task undo its steps, unless it does so already. */
export function cancelTask(state: ClusterState, record: TaskRecord): DocumentWrite[] {
  if (record.ending) return []
  const { progress: _, error: __, ...kept } = record
  return [taskRecords.write(state, record.id, { ...kept, ending: { state: 'cancelled' } })]
}

/** Returns the names of a task's destinations. Without any on record, a tenant's task has its prefix. */
export function destinationNames({ destinations, owner }: TaskRecord): string[] {
  return destinations ?? (owner ? [owner.prefix] : [])
}

/** Returns the unfinished tasks that have a destination in a project. Some reach `also` outside it. */
export function tasksWritingInto(
  state: ClusterState,
  project: Project,
): { record: TaskRecord; reach: 'only' | 'also' }[] {
  return [...taskRecords.all(state).values()].flatMap(record => {
    const reach = reachOf(destinationNames(record), project)
    return reach === 'none' ? [] : { record, reach }
  })
}

/** Returns whether a caller that is limited to `prefix` may see and cancel a task. */
export function isVisibleWith(state: ClusterState, prefix: string | null, { owner }: TaskHeader) {
  if (prefix === null) return true
  return owner?.prefix.startsWith(prefix) === true && owner.project === projectId(state, prefix)
}

function projectId(state: ClusterState, prefix: string): number | null {
  return projectLookup(state)(prefix)?.id ?? null
}

/** Returns the unfinished tasks of one kind. */
export function tasksOfKind<Data>(state: ClusterState, kind: string): TaskRecord<Data>[] {
  return [...taskRecords.all(state).values()].filter(one => one.kind === kind) as TaskRecord<Data>[]
}

/** Returns the writes that replace a task by its outcome. A failure also becomes an event. */
export function endTask(state: ClusterState, task: TaskRecord, ending: Ending): Write[] {
  const { id, kind, title, owner, other_names, started_ms } = task
  const header = {
    id,
    kind,
    title,
    ...(owner && { owner }),
    ...(other_names && { other_names }),
    started_ms,
  }
  const outcome = { ...header, ...ending, ended_ms: state.time_ms }
  const writes: Write[] = [taskRecords.write(state, id, undefined), ...awaitVolumes(state, id, [])]
  if (!task.is_automatic) writes.push(taskOutcomes.write(state, id, outcome))
  if (ending.state !== 'failed') return writes
  const message = shorten(`${title} has failed: ${ending.error?.message}`, eventLengthMax)
  const subject = `task ${id}`
  return [
    ...writes,
    { type: 'record_event', severity: 'warn', code: 'task_failed', subject, message },
  ]
}

/** Returns an error in a form that fits into a record. */
export function toTaskError({ code, message, why, next }: ShoalError): TaskError {
  return {
    code,
    message: shorten(message, textLengthMax),
    why: why && shorten(why, textLengthMax),
    hint: next && shorten(next, textLengthMax),
  }
}

function shorten(text: string, lengthMax: number): string {
  return text.slice(0, lengthMax).toWellFormed()
}
