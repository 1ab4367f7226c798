// Members that fill up, as tasks.
import type { DataStatus, JoinProgress } from '../../data/protocol.ts'
import type { TaskView } from './task-view.ts'

/** `memberBytes`: what a member holds on the average. A source lists only a little ahead of the copy. */
export function joinTasks(data: Pick<DataStatus, 'joins'>, memberBytes = 0): TaskView[] {
  return data.joins.map(join => {
    const total = Math.max(join.total, join.lists_more ? Math.round(memberBytes) : 0)
    const guess = join.lists_more ? ' (size guessed: that of a whole copy)' : ''
    return {
      id: `join-${join.policy}.${join.index}-${join.disk}`,
      kind: 'resync',
      state: 'running',
      done: join.done,
      total,
      unit: 'bytes',
      message: `placement group ${join.policy}.${join.index} to disk ${join.disk}${guess}`,
      ...pace({ ...join, total }),
      members_left: 1,
    }
  })
}

/** On the average since it began. */
function pace({
  done,
  total,
  running_ms = 0,
}: JoinProgress): Pick<TaskView, 'rate' | 'eta_seconds'> {
  if (done === 0 || running_ms === 0) return { rate: null, eta_seconds: null }
  const perSecond = (done * 1000) / running_ms
  return { rate: Math.round(perSecond), eta_seconds: Math.ceil((total - done) / perSecond) }
}
