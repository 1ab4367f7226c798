// Presents the merges that follow the deletion of snapshots, the flattening of clones and changes of
// policy as tasks. The heads do this work by themselves and record their progress in the cluster
// state.
import { type ClusterState, isActive, type VolumeRecord } from '../../../data/state.ts'
import { snapshotObstacle, waitingVolumes } from '../../../state/documents/pending-conversions.ts'
import { allSweeps, countMerges, describeStall, type Sweep } from '../sweeps.ts'
import type { TaskView } from './task-view.ts'
import { wipeTasks } from './wipe-tasks.ts'

/** Returns one task for each change of policy, each flatten, and each volume with layers to merge. */
export function layerTasks(state: ClusterState): TaskView[] {
  const waiting = waitingVolumes(state).map(volume => waitingTask(state, volume))
  return [...allSweeps(state).map(sweep => taskOf(state, sweep)), ...waiting, ...wipeTasks(state)]
}

/**
 * Returns the task of a change of key or policy whose sweep has not begun. It has the ID that the
 * sweep's task will have.
 */
function waitingTask(state: ClusterState, volume: VolumeRecord): TaskView {
  const obstacle = snapshotObstacle(state, volume, state.time_ms)
  const note = obstacle ? `; stalled because ${obstacle.why}; ${obstacle.next}` : ''
  return {
    id: `convert-${volume.name}`,
    kind: 'convert',
    state: obstacle ? 'blocked' : 'queued',
    done: 0,
    total: 100,
    unit: 'percent',
    message: `${volume.name}: deleting and merging its snapshots first${note}`,
    rate: null,
    eta_seconds: null,
    members_left: null,
  }
}

function taskOf(state: ClusterState, sweep: Sweep): TaskView {
  const { id, kind, volume, status, description } = sweep
  const [taskState, note] = conditionOf(state, sweep)
  return {
    id,
    kind,
    state: taskState,
    done: status.progress.percent,
    total: 100,
    unit: 'percent',
    message: `${volume.name}${isActive(volume) ? '' : ' (deleted)'}: ${description}${note}`,
    rate: null,
    eta_seconds: null,
    members_left: null,
  }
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
