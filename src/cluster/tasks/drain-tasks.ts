// Disks and peers that are being left: how many groups still have a member there.
import { countReplicas } from '../../data/holdings.ts'
import type { ClusterState } from '../../data/state.ts'
import type { TaskView } from './task-view.ts'

/**
 * `isAtRest`: nothing moves and nothing waits to; what is left then has no other place, unless it is one
 * of the `stranded` groups, whose copies in sync are all away.
 */
export function drainTasks(state: ClusterState, isAtRest: boolean, stranded: number): TaskView[] {
  const held = countReplicas(state)
  const task = (id: string, what: string, left: number) =>
    drainTask({ id, what, left, isAtRest, stranded })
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
  isAtRest: boolean
  stranded: number
}

function drainTask({ id, what, left, isAtRest, stranded }: Drain): TaskView {
  return {
    id,
    kind: 'drain',
    state: left === 0 ? 'done' : isAtRest ? 'blocked' : 'running',
    done: 0,
    total: left,
    unit: 'items',
    message: messageOf(what, left, isAtRest, stranded),
    rate: null,
    eta_seconds: null,
    members_left: left,
  }
}

function messageOf(what: string, left: number, isAtRest: boolean, stranded: number): string {
  if (left === 0) return `${what} is empty: it may be removed`
  const groups = `${left} groups are left on ${what}`
  if (isAtRest && stranded > 0)
    return `${groups}; ${stranded} groups wait for a copy in sync to come back: shoal status`
  return isAtRest ? `${groups}, and no other disk may take them: add disks` : groups
}
