// The task that keeps the outcome of the rebuild of a lost cluster. The job of cluster-restores.ts does
// the work.

import { ShoalError } from '../../../../common/errors.ts'
import type { ClusterState } from '../../../../data/state.ts'
import {
  clusterRestoreId,
  clusterRestores,
  isUnderWay,
  latestRestore,
} from '../../../../state/documents/cluster-restore.ts'
import { type Ending, toTaskError } from '../../../../state/documents/tasks.ts'
import { jobsWait } from '../../../tasks/job-status.ts'
import type { TaskKind, Wait } from '../../../tasks/task-kind.ts'
import type { SiteContext } from '../../jobs/job.ts'

/** What the cancellation of a rebuild leaves. */
export const cancelledRebuild = 'what is back stays, and the restores that have begun continue'

/** Returns the kind of task that follows a rebuild. A cluster has at most one, so its record has no data. */
export function clusterRestoreTask({ cluster }: SiteContext): TaskKind<object> {
  const forget = () => cluster.change(clusterRestores.edit(latestRestore, () => undefined))
  return {
    name: 'rebuild_cluster',
    listedAs: () => [clusterRestoreId],
    steps: [{ title: 'restoring', waitsFor, undo: forget }],
    ending,
    cancellation: () => cancelledRebuild,
  }
}

function waitsFor(state: ClusterState): Wait | undefined {
  const record = clusterRestores.get(state, latestRestore)
  if (!record || !isUnderWay(record)) return undefined
  const { done, total, error, problems } = record
  const wait = jobsWait('restoring', [{ status: { progress: [done, total], error } }])!
  const [problem] = record.state === 'stalled' && !error ? problems : []
  const stall = problem && {
    state: 'retrying',
    message: `restoring; ${problem.name}: ${problem.why}`,
  }
  return { ...wait, ...stall, unit: 'items' }
}

function ending(state: ClusterState): Ending {
  const record = clusterRestores.get(state, latestRestore)
  if (!record) return { state: 'cancelled' }
  const { done, total, problems, request } = record
  const result = { restored: done, total }
  if (record.state === 'done') return { state: 'done', result }
  const error = new ShoalError('io', `${problems.length} volumes or objects need the operator`, {
    why: problems.map(({ kind, name, why }) => `${kind} ${name}: ${why}`).join('; '),
    next: `correct the causes, and repeat: shoal backup restore ${request.target} --cluster`,
  })
  return { state: 'failed', error: toTaskError(error), result }
}
