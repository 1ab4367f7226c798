// Presents each joining member as a resync task. The progress figures come from the data process
// (`status.get`); the status and the task list show them.
import type { DataStatus, JoinProgress } from '../../../data/protocol.ts'
import type { TaskView } from './task-view.ts'

/**
 * Returns one task for each running join.
 *
 * A source lists its data only slightly ahead of the transfer, so the total is unknown until the
 * listing ends. Until then it is estimated as `memberBytes`, the average size of a replica.
 */
export function joinTasks(data: Pick<DataStatus, 'joins'>, memberBytes = 0): TaskView[] {
  return data.joins.map(join => {
    const total = Math.max(join.total, join.lists_more ? Math.round(memberBytes) : 0)
    const estimateNote = join.lists_more ? ' (size estimated as a full replica)' : ''
    return {
      id: `join-${join.policy}.${join.index}-${join.disk}`,
      kind: 'resync',
      state: 'running',
      done: join.done,
      total,
      unit: 'bytes',
      message: `placement group ${join.policy}.${join.index} to disk ${join.disk}${estimateNote}`,
      ...rateAndEta({ ...join, total }),
      members_left: 1,
    }
  })
}

/** Computes the rate and the remaining time from the average since the join began. */
function rateAndEta({
  done,
  total,
  running_ms,
}: JoinProgress): Pick<TaskView, 'rate' | 'eta_seconds'> {
  if (done === 0 || running_ms === 0) return { rate: null, eta_seconds: null }
  const perSecond = (done * 1000) / running_ms
  return { rate: Math.round(perSecond), eta_seconds: Math.ceil((total - done) / perSecond) }
}
