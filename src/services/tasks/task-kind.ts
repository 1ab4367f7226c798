// Defines a kind of task: a list of steps, with the undo beside each step (docs/internals/tasks.md).
// `TaskRunner` runs the steps.

import { ShoalError } from '../../common/errors.ts'
import type { ClusterState } from '../../data/state.ts'
import type { Write } from '../../data/transaction.ts'
import type { Ending, TaskError, TaskProgress, TaskRecord } from '../../state/documents/tasks.ts'
import type { Job } from './job.ts'

/** The services that a step can call. src/api/services.ts extends this interface by all of them. */
// biome-ignore lint/suspicious/noEmptyInterface: a type alias could not be extended.
export interface TaskServices {}

/** An operation of several steps. `Data` is the JSON that the record of each such task carries. */
export interface TaskKind<Data = never> {
  /** The `kind` of its records. It is permanent, and so is the position of each step. */
  name: string
  steps: Step<Data>[]
  /**
   * Set if `shoal task list` shows the work of the task by itself, as it does a restore. Returns the names of
   * those rows, such as `restore-db`.
   */
  listedAs?: (state: ClusterState, data: Data, id: string) => string[]
  /**
   * Returns what a cancellation would leave, in words that can follow a colon.
   * @throws ShoalError `refused` if it is too late for one.
   */
  cancellation: (state: ClusterState, data: Data) => string
  /** Returns what a finished task has produced. */
  result?: (data: Data) => Record<string, unknown>
  /** Returns how a task ends after its last step, if that depends on what has become of the awaited work. */
  ending?: (state: ClusterState, data: Data) => Ending
  /** Returns what a task that has failed or was cancelled leaves behind, if it is not undone entirely. */
  partialResult?: (data: Data, state: ClusterState) => Record<string, unknown>
  /** Deletes this peer's files of all tasks of this kind, except those with the IDs `running`. */
  tidy?: (running: readonly string[]) => Promise<void>
}

/**
 * One step of a task. `run` and `undo` may be interrupted at any point, and are then repeated, perhaps on
 * another peer. An outage repeats `run`, and any other error undoes the task.
 */
export interface Step<Data> {
  /** Says what the step does, such as "copying the image". */
  title: string
  /**
   * Refuses a task that would fail at this step. `startTask` runs the checks of all steps, also for a
   * dry run.
   * @throws ShoalError
   */
  check?: (state: ClusterState, data: Data) => void
  /** Like `check`, for what the cluster state does not show. A request runs these with `probeSteps`. */
  probe?: (data: Data) => Promise<unknown>
  /** Returns the ID of the only peer that can run the step. */
  peer?: (data: Data) => number
  /** Returns what the step still waits for, or undefined if it may run. */
  waitsFor?: (state: ClusterState, data: Data, id: string) => Wait | undefined
  run?: (task: RunningTask<Data>) => Promise<unknown>
  /**
   * Replaces `run` for a step that copies data, with a job for each volume of the `tasks` that are at this
   * step. The jobs take turns and run on several voters, and the last of a task must end it. The step
   * `waitsFor` them, and the task is cancelled if they disappear.
   */
  jobs?: (state: ClusterState, tasks: readonly TaskRecord<Data>[]) => Job[]
  /** Takes back whatever part of `run` has happened. It is repeated until it succeeds. */
  undo?: (task: RunningTask<Data>) => Promise<unknown>
}

/** What a step waits for. It is `blocked` if the operator must act. */
export interface Wait extends Partial<TaskProgress> {
  message: string
  state?: string
  /** Why the last attempt of the awaited work has failed. */
  error?: TaskError
}

/**
 * One attempt of a step. Every commit that it makes, also through a service, fails if the task has been
 * cancelled meanwhile, or if another peer has taken it over.
 */
export interface RunningTask<Data> {
  id: string
  /** The data as it was at the start of the attempt. */
  data: Data
  /** Aborts when the attempt has become obsolete. */
  signal: AbortSignal
  services: TaskServices
  /** Reports progress. It is cheap, and reaches the record every few seconds. */
  report: (progress: TaskProgress) => void
  /** Returns the write that changes fields of the data. */
  note: (state: ClusterState, changes: Partial<Data>) => Write
  /**
   * Returns the writes that complete the step. Add them to a commit that must not be repeated or
   * undone. Otherwise the step is complete when `run` returns.
   */
  complete: (state: ClusterState, changes?: Partial<Data>) => Write[]
}

const defined: TaskKind[] = []

/** Makes a kind known to the runner and the task list, and returns it. Call it as its module loads. */
export function defineTask<Data>(kind: TaskKind<Data>): TaskKind<Data> {
  defined.push(kind as unknown as TaskKind)
  return kind
}

/** Returns the kinds of `defineTask`. */
export function definedKinds(): readonly TaskKind[] {
  return defined
}

/** Runs the probes of all steps. Call it before the transaction that starts the task, and for a dry run. */
export async function probeSteps<Data>({ steps }: TaskKind<Data>, data: Data): Promise<void> {
  for (const { probe } of steps) await probe?.(data)
}

/** Thrown by a step whose work another command has abandoned. The task then ends as `cancelled`. */
export class CancelledElsewhere extends ShoalError {
  constructor() {
    super('conflict', 'another command has cancelled it')
  }
}
