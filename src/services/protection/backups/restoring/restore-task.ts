// The task of a restore of one volume or of a group (docs/internals/tasks.md). It starts the restores that
// its request could not start in one commit. `Restorer` has their jobs. One commit ends all restores of
// a task and the task itself. They are also undone together, or else all continue on demand.

import { ShoalError } from '../../../../common/errors.ts'
import { mutant } from '../../../../common/mutants.ts'
import type { ClusterPort } from '../../../../data/cluster-port.ts'
import type { Command, DocumentWrite, RestoreStep } from '../../../../data/command.ts'
import { Collection } from '../../../../data/documents.ts'
import { hasLevel } from '../../../../data/level.ts'
import type { ClusterState, DocumentRecord, RestoreJobRecord } from '../../../../data/state.ts'
import type { Write } from '../../../../data/transaction.ts'
import {
  type Ending,
  endTask,
  type NewTask,
  newTaskId,
  otherNames,
  type TaskRecord,
  taskRecords,
  toTaskError,
} from '../../../../state/documents/tasks.ts'
import { fillOf, hasClients } from '../../../../state/fills.ts'
import type { Job } from '../../../tasks/job.ts'
import { jobsWait } from '../../../tasks/job-status.ts'
import type { RunningTask, TaskKind } from '../../../tasks/task-kind.ts'
import { noteRemark } from './restore-remarks.ts'

/** The options of the restores that a task starts itself. */
export interface RestoreOptions {
  target: string
  snapshot: string
  policy: string | null
  encrypt?: boolean | undefined
  skip_damaged: boolean
  with_settings?: boolean | undefined
  prefix: string | null
}

/** The data of the task's record. */
export interface RestoreRequest {
  /** For each restore, the volume of its backup, and the name of the volume that gets it. */
  members: [source: string, name: string][]
  options?: RestoreOptions
  /** The ID of the task that restores all volumes of a target, if that has started this one. */
  parent?: string | undefined
}

/** The place of a restore in its task. */
export interface RestoreLink {
  task: string
  member: number
}

/** Dependencies of the task. */
export interface RestoreTaskContext {
  cluster: ClusterPort
  /** Starts the restore of one member. */
  start: (
    wanted: RestoreOptions & { volume: string; name: string; link: RestoreLink },
  ) => Promise<unknown>
  /** Returns the jobs that write these restores. */
  jobs: (state: ClusterState, restores: readonly RestoreJobRecord[]) => Job[]
}

/** The task of each running restore, by the ID of its volume. */
const links = new Collection<RestoreLink>('restore-task')

/** Returns the kind of task that restores backups. */
export function restoreTask({
  cluster,
  start,
  jobs,
}: RestoreTaskContext): TaskKind<RestoreRequest> {
  const startMembers = async ({ id, data }: RunningTask<RestoreRequest>) => {
    for (const [member, [volume, name]] of data.members.entries()) {
      const state = await cluster.state()
      if (runningOf(state, id).some(job => linkOf(state, job)!.member === member)) continue
      await start({ ...data.options!, volume, name, link: { task: id, member } })
    }
  }
  return {
    name: 'restore',
    listedAs: (_, { members }) => listedNames(members),
    steps: [
      {
        title: 'starting the restores',
        run: startMembers,
        undo: ({ id }) =>
          cluster.change(state => {
            const task = taskRecords.get(state, id) as TaskRecord<RestoreRequest>
            const begun = runningOf(state, id)
            return [...conclude(state, task, begun, task.ending!), ...cancellationsOf(state, begun)]
          }),
      },
      {
        title: 'restoring',
        waitsFor: (state, { members }, id) => {
          const begun = runningOf(state, id)
          return begun.length === members.length ? jobsWait('restoring', begun) : undefined
        },
        jobs: (state, tasks) =>
          jobs(
            state,
            tasks.flatMap(({ id }) => runningOf(state, id)),
          ),
      },
    ],
    cancellation: () =>
      'the incomplete new volumes are deleted, and existing ones keep their earlier content; once a client has used one, they stay, and fetch only what is used',
  }
}

/**
 * Returns a new task for restores. With `options` it starts them, and otherwise its request does,
 * in the commit that records the task.
 */
export function newRestoreTask(
  members: RestoreRequest['members'],
  {
    parent,
    ...starter
  }: Pick<NewTask<unknown>, 'peer' | 'prefix' | 'destinations'> & Pick<RestoreRequest, 'parent'>,
  options?: RestoreOptions,
): NewTask<RestoreRequest> {
  const name = members[0]![1]
  const title = `the restore of ${name}${members.length > 1 ? ' and its group' : ''}`
  const data = { members, parent, ...(options && { options }) }
  const id = newTaskId(`restore-${name}`)
  return {
    id,
    kind: { name: 'restore' },
    title,
    data,
    step: options ? 0 : 1,
    ...starter,
    ...otherNames(id, listedNames(members)),
  }
}

/** A restore into a snapshot is listed by its volume. */
function listedNames(members: RestoreRequest['members']): string[] {
  return members.map(([, name]) => `restore-${name.split('@')[0]}`)
}

/**
 * Returns the write that makes the restore of a volume part of a task. Commit it with the restore's
 * start.
 */
export function linkRestore(state: ClusterState, volume: number, link: RestoreLink): DocumentWrite {
  return links.write(state, `${volume}`, link, volume)
}

/** Returns the unfinished task of a restore. A test restore has none, nor has one of the previous release. */
export function taskOfRestore(state: ClusterState, job: RestoreJobRecord) {
  const id = linkOf(state, job)?.task
  return (id && taskRecords.get(state, id)) as TaskRecord<RestoreRequest> | undefined
}

/** Returns the restores that have begun, and end or are cancelled together with `job`, including itself. */
export function jointRestores(state: ClusterState, job: RestoreJobRecord): RestoreJobRecord[] {
  if (job.is_done) return [job]
  const task = taskOfRestore(state, job)
  if (task) return runningOf(state, task.id)
  if (!job.in_place) return [job]
  const { name } = job.in_place.saved
  return state.sites.restores.filter(one => !one.is_done && one.in_place?.saved.name === name)
}

/** Returns the number of restores that end together with `job`, including those that have not begun. */
export function groupSizeOf(state: ClusterState, job: RestoreJobRecord): number {
  return taskOfRestore(state, job)?.data.members.length ?? jointRestores(state, job).length
}

/** Returns the writes that end the task of `jobs`, which are all of its restores, and are complete. */
export function noteRestored(state: ClusterState, jobs: readonly RestoreJobRecord[]): Write[] {
  const task = taskOfRestore(state, jobs[0]!)
  if (!task) return []
  const volumes = task.data.members.map(([, name]) => name)
  const damaged = jobs.filter(job => job.missing.length > 0)
  // A cancellation that has just arrived comes too late.
  if (damaged.length === 0)
    return conclude(state, task, jobs, { state: 'done', result: { volumes } })
  const error = toTaskError(gapsError(damaged.map(job => volumes[linkOf(state, job)!.member]!)))
  return conclude(state, task, jobs, { state: 'failed', error })
}

/** Returns the writes that undo a restore with those of its group, and give their task this `ending`. */
export function abandonRestores(state: ClusterState, job: RestoreJobRecord, ending: Ending) {
  const [task, jobs] = [taskOfRestore(state, job), jointRestores(state, job)]
  return [...(task ? conclude(state, task, jobs, ending) : []), ...cancellationsOf(state, jobs)]
}

/** Returns whether `abandonRestores` would keep the volumes, because one of the group has clients. */
export function keepsVolumes(state: ClusterState, job: RestoreJobRecord): boolean {
  return jointRestores(state, job).some(one => hasClients(state, one))
}

/** Returns whether the next restore of a task lets its volume serve clients. All of one task do, or none. */
export function servesClients(state: ClusterState, task: string | undefined): boolean {
  const [other] = task === undefined ? [] : runningOf(state, task)
  return other ? fillOf(state, other) !== undefined : hasLevel(state, 6)
}

function conclude(
  state: ClusterState,
  task: TaskRecord<RestoreRequest>,
  jobs: readonly RestoreJobRecord[],
  ending: Ending,
): Write[] {
  const { parent, members } = task.data
  const why = [ending.error?.message ?? 'it was cancelled', ending.error?.why ?? []].flat()
  const isMissed = parent !== undefined && ending.state !== 'done'
  return [
    ...jobs.map(job => links.write(state, `${job.volume}`, undefined)),
    ...(isMissed ? noteRemark(state, parent, 'errors', members[0]![1], why.join(': ')) : []),
    ...endTask(state, task, ending),
  ]
}

function linkOf(state: ClusterState, { volume }: RestoreJobRecord): RestoreLink | undefined {
  return links.get(state, `${volume}`)
}

/** A cache of the running restores by the ID of their task. The runner asks for those of every task. */
const indexes = new WeakMap<
  RestoreJobRecord[],
  { documents: DocumentRecord[]; byTask: Map<string | undefined, RestoreJobRecord[]> }
>()

function runningOf(state: ClusterState, task: string): RestoreJobRecord[] {
  const [{ restores }, documents] = [state.sites, links.source(state)]
  if (indexes.get(restores)?.documents !== documents) {
    const running = restores.filter(job => !job.is_done)
    indexes.set(restores, {
      documents,
      byTask: Map.groupBy(running, job => linkOf(state, job)?.task),
    })
  }
  return indexes.get(restores)!.byTask.get(task) ?? []
}

/** If only some volumes of a group were undone, the others would hold a different instant. */
function cancellationsOf(state: ClusterState, jobs: readonly RestoreJobRecord[]): Command[] {
  const areKept = jobs.some(job => hasClients(state, job))
  let keep: RestoreStep = { step: 'keep' }
  if (mutant('FillUndoesMember')) keep = { step: 'serve', is_on_demand: true, skips_damage: false }
  const change: RestoreStep = areKept ? keep : { step: 'cancel' }
  return jobs.map(({ volume }) => ({ type: 'change_restore', volume, change }))
}

function gapsError(volumes: string[]): ShoalError {
  const names = volumes.join(', ')
  return new ShoalError('would_lose_data', `${names} lacks the damaged parts of its backup`, {
    why: 'the rest was restored, as the request has asked',
    next: 'see the missing ranges, and check the content before you rely on it: shoal backup status',
  })
}
