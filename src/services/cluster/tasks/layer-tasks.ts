// Presents the merges that follow the deletion of snapshots, the flattening of clones and changes of
// policy or key as tasks. The heads and the disks do this work by themselves and record their progress in the
// cluster state.
import { downDisks } from '../../../data/presence.ts'
import { type ClusterState, isActive, type VolumeRecord } from '../../../data/state.ts'
import {
  pendingConversionOf,
  snapshotObstacle,
  waitingVolumes,
} from '../../../state/documents/pending-conversions.ts'
import { dueSourceWipes } from '../../../state/documents/source-wipes.ts'
import { type Wipe, wipeOf, wipingVolumes } from '../../../state/documents/wipes.ts'
import type { TaskView } from '../../tasks/task-view.ts'
import { allSweeps, countMerges, describeStall, type Sweep, sweepsOf } from '../sweeps.ts'

/** How far the work on a volume has come. */
export type LayerProgress = Pick<TaskView, 'state' | 'done'> & { message: string }

/**
 * Returns one task for each change of policy or key, each flatten, and each volume with layers to merge. A
 * change has the same ID while it waits for the snapshots, copies the data, and overwrites the old blocks.
 */
export function layerTasks(state: ClusterState): TaskView[] {
  const change = (volume: VolumeRecord, progress: LayerProgress) =>
    viewOf({ id: `convert-${volume.name}`, kind: 'convert', volume }, progress)
  return [
    ...allSweeps(state).map(sweep => viewOf(sweep, sweepProgress(state, sweep))),
    ...waitingVolumes(state).map(volume => change(volume, waitingProgress(state, volume))),
    ...volumesWithWipeTask(state).map(volume => change(volume, wipeProgress(state, volume))),
    ...dueSourceWipes(state).map(wipe =>
      taskOf(wipe.task, 'convert', `${wipe.name} (deleted)`, progressOnDisks(state, wipe)),
    ),
  ]
}

/** Returns the volumes whose task `convert-NAME` is a wipe. */
export function volumesWithWipeTask(state: ClusterState): VolumeRecord[] {
  return wipingVolumes(state).filter(one => isActive(one) && !pendingConversionOf(state, one))
}

/** Returns the progress of a volume's flatten, or of its change of policy or key before the wipe. */
export function copyProgress(state: ClusterState, volume: VolumeRecord): LayerProgress | undefined {
  if (pendingConversionOf(state, volume)) return waitingProgress(state, volume)
  const sweep = sweepsOf(state, volume).find(one => one.kind !== 'merge')
  return sweep && sweepProgress(state, sweep)
}

/** Returns the progress of a volume's wipe, which must be due. */
export function wipeProgress(state: ClusterState, volume: VolumeRecord): LayerProgress {
  return progressOnDisks(state, wipeOf(state, volume)!)
}

function progressOnDisks(state: ClusterState, { disks = {} }: Pick<Wipe, 'disks'>): LayerProgress {
  const left = state.disks.map(disk => disk.id).filter(id => disks[id]?.percent !== 100)
  const down = left.find(id => downDisks(state).has(id))
  const full = left.find(id => disks[id]?.lacks_space)
  let stall: string | null = null
  if (full !== undefined) stall = `disk ${full} is full; free some space: shoal df`
  if (down !== undefined) stall = `disk ${down} is down; bring it back, or remove it`
  return {
    state: stall ? 'blocked' : 'running',
    done: Math.min(99, ...left.map(id => disks[id]?.percent ?? 0)),
    message: `overwriting its old blocks on the disks${stall ? `; stalled because ${stall}` : ''}`,
  }
}

function waitingProgress(state: ClusterState, volume: VolumeRecord): LayerProgress {
  const obstacle = snapshotObstacle(state, volume, state.time_ms)
  const note = obstacle ? `; stalled because ${obstacle.why}; ${obstacle.next}` : ''
  const message = `deleting and merging its snapshots first${note}`
  return { state: obstacle ? 'blocked' : 'queued', done: 0, message }
}

function sweepProgress(state: ClusterState, sweep: Sweep): LayerProgress {
  const [taskState, note] = conditionOf(state, sweep)
  const done = sweep.status.progress.percent
  return { state: taskState, done, message: `${sweep.description}${note}` }
}

/** Returns the state of the task, and the end of its message. */
function conditionOf(state: ClusterState, sweep: Sweep): [string, string] {
  const { id, kind, volume, status } = sweep
  if (status.is_paused) return ['paused', `; paused until: shoal task resume ${id}`]
  if (kind !== 'merge' && !volume.sweeps.merge.is_paused && countMerges(volume) > 0)
    return ['queued', `; continues after merge-${volume.name}`]
  const stall = describeStall(state, sweep)
  return stall ? ['blocked', `; stalled because ${stall}`] : ['running', '']
}

function viewOf(
  { id, kind, volume }: Pick<Sweep, 'id' | 'kind' | 'volume'>,
  progress: LayerProgress,
): TaskView {
  return taskOf(id, kind, `${volume.name}${isActive(volume) ? '' : ' (deleted)'}`, progress)
}

function taskOf(
  id: string,
  kind: Sweep['kind'],
  subject: string,
  { state, done, message }: LayerProgress,
): TaskView {
  return {
    id,
    kind,
    state,
    done,
    total: 100,
    unit: 'percent',
    message: `${subject}: ${message}`,
    rate: null,
    eta_seconds: null,
    members_left: null,
  }
}
