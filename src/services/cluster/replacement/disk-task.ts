// The task that replaces a disk: it adds the new one, empties the old one, and removes that. A blank drive
// at the path of a failed disk takes that disk's place instead, and nothing is removed.

import { repeatAdvised, ShoalError, toShoalError } from '../../../common/errors.ts'
import type { ClusterPort } from '../../../data/cluster-port.ts'
import { availableDisks, type Observations } from '../../../data/presence.ts'
import type { ClusterState, DiskClass, DiskRecord } from '../../../data/state.ts'
import { countReplicas } from '../../../state/holdings.ts'
import type { RunningTask, TaskKind, Wait } from '../../tasks/task-kind.ts'
import { commandsFor } from '../planning/change-commands.ts'
import type { TopologyChange } from '../planning/topology-change.ts'

/** The new disk, as `shoal disk add` describes it. */
export interface Successor {
  path: string
  size: number | null
  class: DiskClass | null
  log?: string | undefined
  encrypt?: boolean | undefined
  wipe: boolean
}

/** The data of the task's record. Disks and peers are given by their IDs. */
export interface DiskReplacement {
  old: number
  peer: number
  successor: Successor
  /** The store of the old disk, if the new drive takes its place. */
  rebuilds: string | null
  has_failed: boolean
  was_draining: boolean
  /** The number of replicas that the old disk held at the start. */
  replicas: number
  /** The labels of the old disk by which policies select it. The new disk gets them. */
  labels: string[]
  /** The disks that the peer had at the start. */
  known: number[]
  added?: number
}

interface Removal {
  force: boolean
  allow_degraded: boolean
}

/** Dependencies of the task. `disks` is the disk service of this peer. */
export interface DiskTaskContext {
  cluster: ClusterPort
  seen: () => Promise<Observations>
  selfId: () => number | null
  disks: {
    additions: {
      plan: (wanted: Successor) => Promise<TopologyChange & { size?: number }>
      add: (wanted: Successor) => Promise<{ id: number }>
    }
    checks: { describeWiped: (wanted: Successor) => Promise<string[]> }
    checkRemoval: (id: number, options: Removal) => Promise<unknown>
    remove: (id: number, options: Removal) => Promise<unknown>
  }
  /**
   * The IDs of the tasks whose new drive this process has just examined. After a reboot, the same path can
   * lead to another drive, so only their first attempt may wipe it.
   */
  examined: Set<string>
}

type Task = RunningTask<DiskReplacement>

/** Returns the kind of task that replaces a disk. */
export function diskReplacementTask(context: DiskTaskContext): TaskKind<DiskReplacement> {
  const { cluster } = context
  return {
    name: 'replace_disk',
    steps: [
      { title: 'adding the new disk', peer: data => data.peer, run: task => add(context, task) },
      {
        title: 'taking the old disk out of use',
        run: task => retire(context, task),
        undo: ({ data }) =>
          cluster.change(state => {
            const isDrained = oldDisk(state, data)?.state === 'draining' && !data.was_draining
            return isDrained ? setState(state, data.old, 'in') : []
          }),
      },
      { title: 'removing the old disk', waitsFor: emptiness, run: task => remove(context, task) },
      { title: 'rebuilding the replicas', waitsFor: completion },
    ],
    cancellation: (state, data) => {
      const old = oldDisk(state, data)
      if (old && old.state !== 'out' && data.added !== data.old)
        return `disk ${data.old} is not removed, and the new disk stays if it has been added`
      throw new ShoalError(
        'refused',
        `the replacement of disk ${data.old} can no longer be cancelled`,
        {
          why: 'the old drive has been given up, and its data is being rebuilt',
        },
      )
    },
    result: ({ old, added }) => ({ old, disk: added }),
  }
}

async function add({ cluster, disks, selfId, examined }: DiskTaskContext, task: Task) {
  const { data } = task
  if (selfId() !== data.peer || !oldDisk(await cluster.state(), data))
    throw new ShoalError('not_found', `disk ${data.old} or its peer has been removed meanwhile`)
  const isFirst = examined.delete(task.id)
  const wanted = { ...data.successor, wipe: data.successor.wipe && isFirst }
  const adding = () =>
    disks.additions.add(wanted).catch(thrown => {
      const { code, message, why } = toShoalError(thrown)
      // The data process may still be formatting the disk for an earlier attempt.
      const mayPass = !isFirst && (code === 'exists' || code === 'busy')
      throw mayPass ? new ShoalError(code, message, { why, data: repeatAdvised }) : thrown
    })
  const { id: added } = addedDisk(await cluster.state(), data) ?? (await adding())
  await cluster.change(state => {
    const own = state.disks.find(one => one.id === added)?.labels ?? []
    const labels = [...new Set([...own, ...data.labels])]
    const labelling =
      labels.length > own.length ? [{ type: 'set_disk_labels', disk: added, labels } as const] : []
    return [...labelling, ...task.complete(state, { added })]
  })
}

/** Returns the new disk, if an earlier attempt has added it. */
function addedDisk(state: ClusterState, data: DiskReplacement): DiskRecord | undefined {
  const isNew = ({ id, store }: DiskRecord) =>
    data.rebuilds === null ? !data.known.includes(id) : id === data.old && store !== data.rebuilds
  return state.disks.find(
    one => one.peer === data.peer && one.path === data.successor.path && isNew(one),
  )
}

async function retire({ cluster, disks, seen }: DiskTaskContext, { data }: Task): Promise<void> {
  const state = await cluster.state()
  const old = oldDisk(state, data)
  if (!old || old.state === 'out') return
  if (data.added === old.id) {
    // A failing drive is drained automatically, which must not keep the new one empty.
    if (old.state === 'draining') await cluster.change(now => setState(now, old.id, 'in'))
  } else if (data.has_failed && !availableDisks(state, await seen()).has(old.id))
    await disks.remove(old.id, { force: true, allow_degraded: false })
  else await cluster.change(now => setState(now, old.id, 'draining'))
}

function emptiness(state: ClusterState, data: DiskReplacement): Wait | undefined {
  const old = oldDisk(state, data)
  if (!old || old.id === data.added || old.state === 'in' || old.state === 'out') return undefined
  const message = `moving the replicas of disk ${old.id}`
  const wait = waitFor(state, message, countReplicas(state)(old.id).pgs, data)
  if (!wait || wait.state || !state.movement.paused) return wait
  return { ...wait, state: 'paused', message: `${message} waits for: shoal task resume rebalance` }
}

async function remove({ cluster, disks }: DiskTaskContext, { data }: Task): Promise<void> {
  const old = oldDisk(await cluster.state(), data)
  if (!old || old.id === data.added || old.state === 'out') return
  if (old.state === 'in')
    throw new ShoalError('conflict', `the drain of disk ${old.id} was ended by another command`)
  await disks.remove(old.id, { force: false, allow_degraded: false })
}

function completion(state: ClusterState, data: DiskReplacement): Wait | undefined {
  const held = countReplicas(state)(data.old)
  const message = `rebuilding the replicas of disk ${data.old}`
  if (data.added === data.old) return waitFor(state, message, held.outOfSync, data)
  return oldDisk(state, data) && (waitFor(state, message, held.pgs, data) ?? { message })
}

function waitFor(
  state: ClusterState,
  message: string,
  left: number,
  data: DiskReplacement,
): Wait | undefined {
  if (left === 0) return undefined
  const total = Math.max(data.replicas, left)
  const wait: Wait = { message, done: total - left, total, unit: 'items' }
  const peer = state.peers.find(one => one.id === data.peer)
  if (peer?.state !== 'down') return wait
  return { ...wait, state: 'blocked', message: `${message}; ${peer.name} is down` }
}

function oldDisk({ disks }: ClusterState, { old }: DiskReplacement): DiskRecord | undefined {
  return disks.find(one => one.id === old)
}

function setState(state: ClusterState, disk: number, wanted: 'in' | 'draining') {
  return commandsFor(state, { type: 'disk_state', disk, state: wanted }, state)
}
