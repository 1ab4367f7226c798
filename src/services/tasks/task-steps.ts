// Decides how a task proceeds, as pure functions of the cluster state: where it runs, what it waits for,
// and what follows a step. `TaskRunner` carries that out.

import { mutant } from '../../common/mutants.ts'
import { writesPerCommandMax } from '../../data/documents.ts'
import { type ClusterState, peerName } from '../../data/state.ts'
import type { Write } from '../../data/transaction.ts'
import { hasLapsed } from '../../state/documents/runner-leases.ts'
import {
  endTask,
  type TaskRecord,
  taskOutcomes,
  taskRecords,
  tasksOfKind,
} from '../../state/documents/tasks.ts'
import { runnerOf } from '../../state/sites.ts'
import type { Job } from './job.ts'
import type { TaskKind, Wait } from './task-kind.ts'

/** How long an outcome is kept. */
export const outcomeLifetimeMs = 7 * 86_400_000
/** The most outcomes that are kept. The oldest go first. */
export const outcomesMax = 1_000
/**
 * The bytes of the smallest disk for each character that the outcomes may take. A disk has a 4096th of
 * its size for its copy of the cluster state, and the outcomes get an eighth of that.
 */
const diskBytesPerCharacter = 8 * 4096
/** How long an outcome is kept even without room for it, so that a client which waits for it can read it. */
const outcomeGraceMs = 600_000

/** An unfinished task with its kind. */
export interface Task {
  record: TaskRecord
  kind: TaskKind
}

/**
 * Returns the unfinished tasks. One of an unknown kind is left to the peers of the release that has
 * started it.
 */
export function tasksIn(state: ClusterState, kinds: readonly TaskKind[]): Task[] {
  return [...taskRecords.all(state).values()].flatMap(record => {
    const kind = kinds.find(one => one.name === record.kind)
    return kind ? { record, kind } : []
  })
}

/** Returns the jobs of all steps that have some. Those of a task end as soon as it is cancelled. */
export function jobsOfSteps(state: ClusterState, tasks: readonly Task[]): Job[] {
  const active = tasks.filter(({ record }) => !record.ending)
  const byStep = Map.groupBy(active, ({ record, kind }) => kind.steps[record.step]!)
  return [...byStep].flatMap(
    ([step, own]) =>
      step.jobs?.(
        state,
        own.map(one => one.record as TaskRecord<never>),
      ) ?? [],
  )
}

/** Returns the ID of the peer that should run a task, or null if none can. */
export function peerOfTask(state: ClusterState, task: Task): number | null {
  const pinned = pinnedPeer(task)
  const wanted = pinned ?? task.record.peer
  if (mutant('TaskStaysOnDeadPeer')) return wanted
  const isAble = isUp(state, wanted) && (pinned !== undefined || !hasLapsed(state, wanted))
  return isAble ? wanted : runnerOf(state, task.record.id)
}

/** Returns what keeps the present step of a task from running. Nothing delays an undo. */
export function waitOf(state: ClusterState, task: Task): Wait | undefined {
  const { record, kind } = task
  if (record.ending) return undefined
  const pinned = pinnedPeer(task)
  // If that peer has been removed, the step runs elsewhere, and fails.
  if (pinned !== undefined && state.peers.some(one => one.id === pinned) && !isUp(state, pinned))
    return { state: 'blocked', message: `waiting for ${peerName(state, pinned)}, which is down` }
  return kind.steps[record.step]!.waitsFor?.(state, record.data as never, record.id)
}

/** Returns the writes that follow a step or its undo: the next step, or the end of the task. */
export function afterStep(state: ClusterState, { record, kind }: Task): Write[] {
  const { progress: _, error: __, ...kept } = record
  const step = record.step + (record.ending ? -1 : 1)
  if (kind.steps[step]) return [taskRecords.write(state, record.id, { ...kept, step })]
  const data = record.data as never
  const result = record.ending ? kind.partialResult?.(data, state) : kind.result?.(data)
  const ending = record.ending ?? kind.ending?.(state, data) ?? { state: 'done' }
  return endTask(state, record, { ...ending, ...(result && { result }) })
}

/**
 * Sorts tasks whose only step waits for the work of another part. Returns those that still wait, and
 * the writes that end the others. A request that begins new work must commit those, because a task
 * whose peer has not noticed the end of its work would take the new work for its own.
 */
export function settleFollowers<Data>(
  state: ClusterState,
  typed: TaskKind<Data>,
  isMeant: (data: Data) => boolean = () => true,
): { waiting: TaskRecord<Data>[]; writes: Write[] } {
  const kind = typed as unknown as TaskKind
  const records = tasksOfKind<Data>(state, kind.name).filter(one => isMeant(one.data))
  const waiting = records.filter(record => waitOf(state, { record, kind }))
  const ended = records.filter(record => !waiting.includes(record))
  return { waiting, writes: ended.flatMap(record => afterStep(state, { record, kind })) }
}

/** Returns whether the record `now` still asks for the attempt that began with the record `then`. */
export function isSameAttempt(now: TaskRecord | undefined, then: TaskRecord): boolean {
  return now?.peer === then.peer && now.step === then.step && !now.ending === !then.ending
}

/** Returns the writes that delete the outcomes which are no longer kept, as many as fit into one command. */
export function expireOutcomes(state: ClusterState): Write[] {
  const newestFirst = [...taskOutcomes.all(state).values()].sort((a, b) => b.ended_ms - a.ended_ms)
  const disks = state.disks.filter(one => one.state !== 'out')
  let room = Math.min(...disks.map(one => one.size_bytes)) / diskBytesPerCharacter
  const expired = newestFirst.filter((one, at) => {
    const ageMs = state.time_ms - one.ended_ms
    room -= JSON.stringify(one).length
    return at >= outcomesMax || ageMs > (room < 0 ? outcomeGraceMs : outcomeLifetimeMs)
  })
  return expired
    .slice(-writesPerCommandMax)
    .map(one => taskOutcomes.write(state, one.id, undefined))
}

function pinnedPeer({ record, kind }: Task): number | undefined {
  return record.ending ? undefined : kind.steps[record.step]!.peer?.(record.data as never)
}

function isUp({ peers }: ClusterState, id: number): boolean {
  return peers.some(one => one.id === id && one.state !== 'down' && one.state !== 'out')
}
