// The task of a restore of one volume or of a group (docs/internals/tasks.md). It starts the restores that
// its request could not start in one commit. `Restorer` does the work, and notes each success in the commit
// that ends it.

import { ShoalError } from '../../../../common/errors.ts'
import type { ClusterPort } from '../../../../data/cluster-port.ts'
import type { Command, DocumentWrite } from '../../../../data/command.ts'
import { Collection } from '../../../../data/documents.ts'
import type { ClusterState, RestoreJobRecord } from '../../../../data/state.ts'
import type { Write } from '../../../../data/transaction.ts'
import {
  endTask,
  type NewTask,
  newTaskId,
  type TaskRecord,
  taskRecords,
} from '../../../../state/documents/tasks.ts'
import { CancelledElsewhere, type RunningTask, type TaskKind } from '../../../tasks/task-kind.ts'
import { jobsWait } from '../../jobs/job-wait.ts'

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
  /** The positions of the members that are complete, and of those among them that have skipped damage. */
  restored: number[]
  damaged: number[]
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
}

/** The task of each running restore, by the ID of its volume. */
const links = new Collection<RestoreLink>('restore-task')

/** Returns the kind of task that restores backups. */
export function restoreTask({ cluster, start }: RestoreTaskContext): TaskKind<RestoreRequest> {
  const startMembers = async ({ id, data }: RunningTask<RestoreRequest>) => {
    for (const [member, [volume, name]] of data.members.entries()) {
      const state = await cluster.state()
      const { restored } = (taskRecords.get(state, id)?.data as RestoreRequest | undefined) ?? data
      const isStarted = runningOf(state, id).some(job => linkOf(state, job)!.member === member)
      if (isStarted || restored.includes(member)) continue
      await start({ ...data.options!, volume, name, link: { task: id, member } })
    }
  }
  return {
    name: 'restore',
    onlyFollows: true,
    steps: [
      {
        title: 'starting the restores',
        run: startMembers,
        undo: ({ id }) => cluster.change(state => runningOf(state, id).map(cancellationOf)),
      },
      {
        title: 'restoring',
        waitsFor: (state, _, id) => jobsWait('restoring', runningOf(state, id)),
        run: async ({ data }) => {
          throw data.restored.length < data.members.length
            ? new CancelledElsewhere()
            : damagedError(data)
        },
      },
    ],
    cancellation: () =>
      'the incomplete new volumes are deleted, and existing ones keep their earlier content',
  }
}

/**
 * Returns a new task for restores. With `options` it starts them, and otherwise its request does,
 * in the commit that records the task.
 */
export function newRestoreTask(
  members: RestoreRequest['members'],
  starter: { peer: number; prefix?: string | null | undefined },
  options?: RestoreOptions,
): NewTask<RestoreRequest> {
  const name = members[0]![1]
  const title = `the restore of ${name}${members.length > 1 ? ' and its group' : ''}`
  const data = { members, restored: [], damaged: [], ...(options && { options }) }
  const id = newTaskId(`restore-${name}`)
  return { id, kind: 'restore', title, data, step: options ? 0 : 1, ...starter }
}

/**
 * Returns the write that makes the restore of a volume part of a task. Commit it with the restore's
 * start.
 */
export function linkRestore(state: ClusterState, volume: number, link: RestoreLink): DocumentWrite {
  return links.write(state, `${volume}`, link, volume)
}

/** Returns the writes that tell their task that `jobs` are complete. They belong to one task, or to none. */
export function noteRestored(state: ClusterState, jobs: readonly RestoreJobRecord[]): Write[] {
  const linked = jobs.filter(job => linkOf(state, job))
  const unlinks = linked.map(job => links.write(state, `${job.volume}`, undefined))
  const id = linked[0] && linkOf(state, linked[0])!.task
  const task = id && (taskRecords.get(state, id) as TaskRecord<RestoreRequest> | undefined)
  if (!task) return unlinks
  const membersOf = (some: RestoreJobRecord[]) => some.map(job => linkOf(state, job)!.member)
  const restored = [...task.data.restored, ...membersOf(linked)]
  const damaged = [...task.data.damaged, ...membersOf(linked.filter(job => job.missing.length > 0))]
  const data = { ...task.data, restored, damaged }
  if (restored.length < data.members.length || damaged.length > 0)
    return [...unlinks, taskRecords.write(state, task.id, { ...task, data })]
  // A cancellation that has just arrived comes too late.
  const result = { volumes: data.members.map(([, name]) => name) }
  return [...unlinks, ...endTask(state, task, { state: 'done', result })]
}

function linkOf(state: ClusterState, { volume }: RestoreJobRecord): RestoreLink | undefined {
  return links.get(state, `${volume}`)
}

function runningOf(state: ClusterState, task: string): RestoreJobRecord[] {
  return state.sites.restores.filter(job => !job.is_done && linkOf(state, job)?.task === task)
}

function cancellationOf({ volume }: RestoreJobRecord): Command {
  return { type: 'change_restore', volume, change: { step: 'cancel' } }
}

function damagedError({ members, damaged }: RestoreRequest): ShoalError {
  const names = damaged.map(member => members[member]![1]).join(', ')
  return new ShoalError('would_lose_data', `${names} lacks the damaged parts of its backup`, {
    why: 'the rest was restored, as the request has asked',
    next: 'see the missing ranges, and check the content before you rely on it: shoal backup status',
  })
}
