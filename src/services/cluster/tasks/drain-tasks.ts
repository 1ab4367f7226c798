// Presents each draining disk and peer, and each replacement of a peer, as a task. Progress is the
// number of PGs that still have a member there. `Movement` adds these tasks to the task list.

import type { ClusterState } from '../../../data/state.ts'
import { type Drained, drainProgress } from '../../../state/documents/drains.ts'
import {
  type Replacement,
  replacements,
  replacementTaskId,
} from '../../../state/documents/replacements.ts'
import type { TaskView } from '../../tasks/task-view.ts'
import { disputeObstacle } from '../disputed-pgs.ts'
import { progressOf } from '../replacement/plan.ts'
import { volumesOf } from '../views.ts'

/** What the movement of the whole cluster means for a drain that has not finished. */
export interface DrainOutlook {
  /** Whether no move is running or queued, so the drain is blocked. */
  isIdle: boolean
  /** The number of PGs that have too few available in-sync members to copy from. */
  stranded: number
  /** Whether the remaining moves have stopped because they do not fit. */
  lacksSpace: boolean
  /** Whether the operator has paused the remaining moves. */
  isPaused: boolean
  /** Whether the remaining moves wait for blocks whose replicas differ. */
  isDisputed: boolean
}

/** Returns one task for each draining disk and peer. That of a replacement includes the drain of its peer. */
export function drainTasks(state: ClusterState, outlook: DrainOutlook): TaskView[] {
  const task = (id: string, what: string, drained: Drained, disks: number[]) => {
    const policies = outlook.isIdle ? describePolicies(state, disks) : ''
    return drainTask({ id, what, ...drainProgress(state, drained), policies, ...outlook })
  }
  const disks = state.disks
    .filter(disk => disk.state === 'draining')
    .map(({ id }) => task(`drain-disk-${id}`, `disk ${id}`, { kind: 'disk', id }, [id]))
  // A removed peer keeps its last state, in which its own replacement never ends.
  const replacing = state.removed ? [] : [...replacements.all(state).values()]
  const copying = outlook.isPaused ? 'paused' : outlook.lacksSpace ? 'no_space' : 'running'
  const peers = state.peers
    .filter(peer => peer.state === 'draining' && replacing.every(one => one.old !== peer.id))
    .map(peer => {
      const own = state.disks.filter(disk => disk.peer === peer.id).map(disk => disk.id)
      return task(
        `drain-peer-${peer.name}`,
        `peer ${peer.name}`,
        { kind: 'peer', id: peer.id },
        own,
      )
    })
  return [
    ...disks,
    ...peers,
    ...replacing.flatMap(one => replacementTask(state, one, copying) ?? []),
  ]
}

/** Names the policies that have replicas on `disks`. Even a policy without volumes blocks a drain. */
function describePolicies(state: ClusterState, disks: readonly number[]): string {
  return state.policies
    .filter(policy => policy.pgs.some(pg => pg.members.some(disk => disks.includes(disk))))
    .map(({ id, name }) => `policy ${name}${volumesOf(state, id).length > 0 ? '' : ' (unused)'}`)
    .join(', ')
}

/** Returns the task of a replacement. `copying` is the state of the movement of replicas. */
function replacementTask(
  state: ClusterState,
  replacement: Replacement,
  copying: 'running' | 'paused' | 'no_space',
): TaskView | undefined {
  const progress = progressOf(state, replacement)
  if (!progress) return undefined
  const { old, step, left } = progress
  const describe = () => {
    if (step.type === 'wait') return { state: 'blocked', message: `${step.why}; ${step.next}` }
    if (step.type === 'copy') {
      const unfit = copying === 'no_space' ? ', and they do not fit: shoal df' : ''
      return {
        state: copying,
        message: `${left} replicas of ${old.name} remain to be copied${unfit}`,
      }
    }
    const isEmpty = step.type === 'remove' || step.type === 'leave'
    return { state: 'running', message: `${isEmpty ? 'removing' : 'emptying'} ${old.name}` }
  }
  const total = Math.max(replacement.replicas, left)
  const amounts = { done: total - left, total, unit: 'items', members_left: left }
  const id = replacementTaskId(old.name)
  return { id, kind: 'replace', ...describe(), ...amounts, rate: null, eta_seconds: null }
}

interface Drain extends DrainOutlook {
  id: string
  what: string
  left: number
  total: number
  /** Names the policies of the remaining replicas, if no move is running or queued. */
  policies: string
}

function drainTask(drain: Drain): TaskView {
  const { id, left, total } = drain
  return {
    id,
    kind: 'drain',
    state: stateOf(drain),
    done: total - left,
    total,
    unit: 'items',
    message: messageOf(drain),
    rate: null,
    eta_seconds: null,
    members_left: left,
  }
}

function stateOf({ left, isIdle, lacksSpace, isPaused, isDisputed }: Drain): string {
  if (left === 0) return 'done'
  if (isPaused) return 'paused'
  if (lacksSpace) return 'no_space'
  return isIdle || isDisputed ? 'blocked' : 'running'
}

function messageOf(drain: Drain): string {
  const { what, left, policies, isIdle, stranded, lacksSpace, isDisputed } = drain
  if (left === 0) return `${what} is empty and can be removed`
  const remaining = `${left} placement groups remain on ${what}`
  if (lacksSpace) return `${remaining}, and they do not fit on the other disks: shoal df`
  if (isDisputed) return `${remaining}; ${disputeObstacle}`
  if (isIdle && stranded > 0)
    return `${remaining}; ${stranded} placement groups are waiting for an in-sync replica to return: shoal status`
  return isIdle ? `${remaining}, and no other disk can take them under ${policies}` : remaining
}
