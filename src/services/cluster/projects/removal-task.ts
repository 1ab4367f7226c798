// The task that removes a project with everything in it. From its start, the project is suspended and
// accepts no volume (limits.ts). No step can be undone: a cancellation leaves what has not been reached yet.

import { repeatAdvised, ShoalError } from '../../../common/errors.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import {
  type ClusterState,
  isActive,
  isRecycled,
  peerName,
  type VolumeRecord,
} from '../../../data/state.ts'
import type { Write } from '../../../data/transaction.ts'
import {
  findProject,
  type Project,
  projects as projectRecords,
} from '../../../state/documents/projects.ts'
import { tasksWritingInto } from '../../../state/documents/tasks.ts'
import { isShare } from '../../../state/exports/workloads.ts'
import { removalWrites } from '../../../state/schedules/records.ts'
import { forEachEntry } from '../../tasks/entries.ts'
import type { RunningTask, TaskKind, Wait } from '../../tasks/task-kind.ts'
import { contentsOf, hasGrant, servicesOf } from './contents.ts'
import type { Projects } from './projects.ts'
import { volumesOfProject } from './records.ts'
import { checkAccess, checkBackups, checkExports, checkVolumes } from './removal-checks.ts'

/** The most objects that a record and an outcome name. */
const namedMax = 30

/** The data of the task's record. */
export interface ProjectRemoval {
  name: string
  prefix: string
  with_backups: boolean
  /** The IDs of its volumes that have had other names, under which they may have backups. */
  renamed: number[]
  /** The first objects that the project had at the start, and the number of all. Release 3.0 omits it. */
  inventory?: Inventory
  /** The number of backups that a lock, a pin or another volume's backups have kept. */
  kept_backups?: number
}

/** Objects of a project, such as `volume lab-db`. `names` has only the first ones. */
interface Inventory {
  names: string[]
  count: number
}

/** The services that the task calls. Each call ends its object regardless of the clients. */
export interface RemovalContext {
  cluster: ClusterPort
  projects: Projects
  deleteService: (volume: string, kind: 'share' | 'nvme') => Promise<unknown>
  deleteTarget: (id: number) => Promise<unknown>
  release: (volume: string, peer: string, signal: AbortSignal) => Promise<unknown>
  cancelJobs: (volume: string) => Promise<unknown>
  recycleBin: {
    delete: (volume: string, purge: boolean) => Promise<unknown>
    purge: (volume: string) => Promise<unknown>
  }
  deleteHost: (name: string) => Promise<unknown>
  /** Checks that no backup target refuses the access. */
  checkTargets: () => Promise<unknown>
  /** Returns the number of backups that had to stay. */
  deleteBackups: (project: Project, renamed: number[], signal: AbortSignal) => Promise<number>
}

type Task = RunningTask<ProjectRemoval>

/** Returns the kind of task that removes a project. */
export function projectRemovalTask(context: RemovalContext): TaskKind<ProjectRemoval> {
  const { cluster } = context
  const ofProject =
    (check: (state: ClusterState, project: Project) => void) =>
    (state: ClusterState, { name }: ProjectRemoval) =>
      check(state, findProject(state, name))
  return {
    name: 'remove_project',
    steps: [
      {
        title: 'revoking its tokens and grants',
        check: ofProject(checkAccess),
        run: ({ data }) =>
          cluster.change(state => accessWrites(state, findProject(state, data.name))),
      },
      {
        title: 'ending its exports',
        check: ofProject(checkExports),
        waitsFor: runningTasks,
        run: task => endExports(context, task),
      },
      {
        title: 'deleting its volumes',
        check: ofProject(checkVolumes),
        run: task => deleteVolumes(context, task),
      },
      { title: 'deleting its hosts', run: task => deleteHosts(context, task) },
      {
        title: 'deleting its backups',
        check: (state, data) => data.with_backups && ofProject(checkBackups)(state, data),
        probe: async data => data.with_backups && context.checkTargets(),
        run: task => deleteBackups(context, task),
      },
      {
        title: 'deleting the project',
        waitsFor: (state, data) => runningTasks(state, data) ?? ownImages(state, data),
        run: task => deleteProject(context, task),
      },
    ],
    cancellation: (_, { name }) =>
      `project ${name} stays suspended, with whatever has not been deleted yet`,
    result: ({ kept_backups = 0 }) => ({ kept_backups }),
    partialResult,
  }
}

/** Returns the objects of a project that its removal deletes. */
export function inventoryOf(state: ClusterState, project: Project): Inventory {
  const names = objectsOf(state, project)
  return { names: names.slice(0, namedMax), count: names.length }
}

function objectsOf(state: ClusterState, project: Project): string[] {
  const { volumes, deleted_volumes, hosts, tokens, schedules } = contentsOf(state, project, [])
  return [
    ...[...volumes, ...deleted_volumes].map(name => `volume ${name}`),
    ...hosts.map(name => `host ${name}`),
    ...tokens.map(name => `token ${name}`),
    ...schedules.map(name => `schedule ${name}`),
  ]
}

/** Says what a removal that has stopped has deleted, and what it has left. */
function partialResult({ name, inventory }: ProjectRemoval, state: ClusterState) {
  const project = projectRecords.get(state, name)
  const left = project ? objectsOf(state, project) : []
  const deleted = inventory && {
    deleted: inventory.names.filter(one => !left.includes(one)),
    deleted_count: Math.max(0, inventory.count - left.length),
  }
  return { ...deleted, left: left.slice(0, namedMax), left_count: left.length }
}

/** Waits for the tasks that write into the project. The request has cancelled those that it has found. */
function runningTasks(state: ClusterState, { name }: ProjectRemoval): Wait | undefined {
  const project = projectRecords.get(state, name)
  const [task] = project ? tasksWritingInto(state, project) : []
  return task && { message: `waiting until ${task.record.title} has ended` }
}

async function deleteProject({ cluster, projects }: RemovalContext, task: Task): Promise<void> {
  const { name } = task.data
  // A user may have signed in since the first step.
  await cluster.change(state => accessWrites(state, findProject(state, name)))
  await cluster.change(state => {
    const late = runningTasks(state, task.data)
    if (late) throw new ShoalError('busy', late.message, { data: repeatAdvised })
    return [...projects.deletion(state, name), ...task.complete(state)]
  })
}

/** Returns the writes that end the tokens, the grants and the schedules which name a project. */
function accessWrites(state: ClusterState, project: Project): Write[] {
  const { tokens, schedules } = contentsOf(state, project, [])
  const remove = [{ type: 'prefix', prefix: project.prefix } as const]
  const clients = state.peers.filter(one => hasGrant(one, project))
  return [
    ...tokens.map(name => ({ type: 'revoke_api_token', name }) as const),
    ...clients.map(({ id }): Write => ({ type: 'change_grants', peer: id, add: [], remove })),
    ...schedules.flatMap(name => removalWrites(state, name)),
  ]
}

async function endExports(context: RemovalContext, { data, signal }: Task): Promise<void> {
  const { cluster } = context
  const isOwn = ({ name }: VolumeRecord) => name.startsWith(data.prefix)
  const ownIn = ({ volumes, readers }: ClusterState) => [...volumes, ...readers].filter(isOwn)
  const state = await cluster.state()
  const names = new Map(ownIn(state).map(one => [one.id, one.name]))
  const services = servicesOf(state, findProject(state, data.name)).map(one => {
    const name = names.get(one.volume)!
    return { name, end: () => context.deleteService(name, isShare(one) ? 'share' : 'nvme') }
  })
  const targets = state.iscsi.targets
    .filter(one => names.has(one.volume))
    .map(({ id, volume }) => ({ name: names.get(volume)!, end: () => context.deleteTarget(id) }))
  await forEachEntry([...services, ...targets], signal, one => one.end())
  await cancelJobs(context, data)
  const now = await cluster.state()
  await forEachEntry(ownIn(now), signal, async ({ name, attachments }) => {
    for (const { peer } of attachments) await context.release(name, peerName(now, peer), signal)
  })
}

async function cancelJobs({ cluster, cancelJobs }: RemovalContext, { name }: ProjectRemoval) {
  const state = await cluster.state()
  const { backups, restores } = state.sites
  const withJobs = new Set([...backups, ...restores].map(job => job.volume))
  const hasJob = (one: VolumeRecord) => withJobs.has(one.id) || one.tree.snapshots.length > 0
  for (const volume of volumesOfProject(state, findProject(state, name)).filter(hasJob)) {
    await cancelJobs(volume.name).catch(thrown => {
      if (thrown.code !== 'not_found') throw thrown
    })
  }
}

async function deleteVolumes(context: RemovalContext, task: Task): Promise<void> {
  const { cluster, recycleBin } = context
  await cancelJobs(context, task.data)
  const state = await cluster.state()
  // A clone is newer than its parent, which would otherwise have to be retained for it.
  const volumes = volumesOfProject(state, findProject(state, task.data.name)).toReversed()
  await forEachEntry(volumes, task.signal, async (volume, done) => {
    task.report({ message: 'deleting its volumes', done, total: volumes.length, unit: 'items' })
    try {
      if (isActive(volume)) await recycleBin.delete(volume.name, true)
      else if (isRecycled(volume)) await recycleBin.purge(volume.name)
    } catch (thrown) {
      // The export of a cancelled job ends a moment later.
      if (!(thrown instanceof ShoalError) || thrown.code !== 'busy') throw thrown
      throw new ShoalError('busy', thrown.message, { next: thrown.next, data: repeatAdvised })
    }
  })
  // A volume that was deleted with `--keep-snapshots` stays for as long as those do.
  await cluster.change(now => {
    const snapshots = volumesOfProject(now, findProject(now, task.data.name)).flatMap(
      ({ id, tree }) =>
        tree.snapshots
          .filter(one => one.state === 'sealed')
          .map((one): [number, number] => [id, one.id]),
    )
    return snapshots.length > 0 ? { type: 'delete_snapshots', snapshots } : []
  })
}

async function deleteHosts(
  { cluster, deleteHost }: RemovalContext,
  { data, signal }: Task,
): Promise<void> {
  const state = await cluster.state()
  const { hosts } = contentsOf(state, findProject(state, data.name), [])
  await forEachEntry(
    hosts.map(name => ({ name })),
    signal,
    ({ name }) =>
      deleteHost(name).catch(thrown => {
        // It has access to a volume outside the project. The next project then has to adopt it.
        if (thrown.code !== 'busy') throw thrown
      }),
  )
}

async function deleteBackups(
  { cluster, deleteBackups }: RemovalContext,
  task: Task,
): Promise<void> {
  const { name, with_backups, renamed } = task.data
  if (!with_backups) return
  const kept_backups = await deleteBackups(
    findProject(await cluster.state(), name),
    renamed,
    task.signal,
  )
  await cluster.change(state => task.complete(state, { kept_backups }))
}

/** Waits for the volumes that are retained only until the project's own clones have been purged. */
function ownImages({ volumes }: ClusterState, { prefix }: ProjectRemoval): Wait | undefined {
  const isNeededOutside = ({ id, name }: VolumeRecord): boolean =>
    !name.startsWith(prefix) ||
    volumes.some(one => one.parent?.volume === id && isNeededOutside(one))
  const left = volumes.find(one => one.state === 'retained' && !isNeededOutside(one))
  return left && { message: `waiting until the clones of ${left.name} are purged` }
}
