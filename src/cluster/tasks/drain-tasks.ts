// Presents each draining disk and peer as a task. Progress is the number of PGs that still have a
// member there. `Movement` adds these tasks to the task list.
import { countReplicas } from '../../data/holdings.ts'
import type { ClusterState } from '../../data/state.ts'
import type { TaskView } from './task-view.ts'

/**
 * Returns one task for each draining disk and peer.
 *
 * `isIdle` means that no move is running or queued, so an unfinished drain is blocked. Either no
 * other disk can take its replicas, or they belong to the `stranded` PGs (a count), whose in-sync
 * replicas are all unavailable.
 */
export function drainTasks(state: ClusterState, isIdle: boolean, stranded: number): TaskView[] {
  const held = countReplicas(state)
  const task = (id: string, what: string, left: number) =>
    drainTask({ id, what, left, isIdle, stranded })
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

interface Drain {
  id: string
  what: string
  left: number
  isIdle: boolean
  stranded: number
}

function drainTask({ id, what, left, isIdle, stranded }: Drain): TaskView {
  return {
    id,
    kind: 'drain',
    state: left === 0 ? 'done' : isIdle ? 'blocked' : 'running',
    done: 0,
    total: left,
    unit: 'items',
    message: messageOf(what, left, isIdle, stranded),
    rate: null,
    eta_seconds: null,
    members_left: left,
  }
}

function messageOf(what: string, left: number, isIdle: boolean, stranded: number): string {
  if (left === 0) return `${what} is empty and can be removed`
  const remaining = `${left} placement groups remain on ${what}`
  if (isIdle && stranded > 0)
    return `${remaining}; ${stranded} placement groups are waiting for an in-sync replica to return: shoal status`
  return isIdle ? `${remaining}, and no other disk can take them: add disks` : remaining
}
