// Presents each draining disk and peer as a task. Progress is the number of PGs that still have a
// member there. `Movement` adds these tasks to the task list.

import type { ClusterState } from '../../../data/state.ts'
import { countReplicas } from '../../../state/holdings.ts'
import type { TaskView } from './task-view.ts'

/** What the movement of the whole cluster means for a drain that has not finished. */
export interface DrainOutlook {
  /** No move is running or queued, so the drain is blocked. */
  isIdle: boolean
  /** The number of PGs that have too few available in-sync members to copy from. */
  stranded: number
  /** The remaining moves have stopped because they do not fit. */
  lacksSpace: boolean
  /** The operator has paused the remaining moves. */
  isPaused: boolean
}

/** Returns one task for each draining disk and peer. */
export function drainTasks(state: ClusterState, outlook: DrainOutlook): TaskView[] {
  const held = countReplicas(state)
  const task = (id: string, what: string, left: number) => drainTask({ id, what, left, ...outlook })
  const disks = state.disks
    .filter(disk => disk.state === 'draining')
    .map(disk => task(`drain-disk-${disk.id}`, `disk ${disk.id}`, held(disk.id).pgs))
  const peers = state.peers
    .filter(peer => peer.state === 'draining')
    .map(peer => {
      const own = state.disks.filter(disk => disk.peer === peer.id)
      const left = own.reduce((sum, disk) => sum + held(disk.id).pgs, 0)
      return task(`drain-peer-${peer.name}`, `peer ${peer.name}`, left)
    })
  return [...disks, ...peers]
}

interface Drain extends DrainOutlook {
  id: string
  what: string
  left: number
}

function drainTask(drain: Drain): TaskView {
  const { id, left } = drain
  return {
    id,
    kind: 'drain',
    state: stateOf(drain),
    done: 0,
    total: left,
    unit: 'items',
    message: messageOf(drain),
    rate: null,
    eta_seconds: null,
    members_left: left,
  }
}

function stateOf({ left, isIdle, lacksSpace, isPaused }: Drain): string {
  if (left === 0) return 'done'
  if (isPaused) return 'paused'
  if (lacksSpace) return 'no_space'
  return isIdle ? 'blocked' : 'running'
}

function messageOf({ what, left, isIdle, stranded, lacksSpace }: Drain): string {
  if (left === 0) return `${what} is empty and can be removed`
  const remaining = `${left} placement groups remain on ${what}`
  if (lacksSpace) return `${remaining}, and they do not fit on the other disks: shoal df`
  if (isIdle && stranded > 0)
    return `${remaining}; ${stranded} placement groups are waiting for an in-sync replica to return: shoal status`
  return isIdle ? `${remaining}, and no other disk can take them: add disks` : remaining
}
