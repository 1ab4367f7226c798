// The requests that concern only the restores whose volumes serve clients (docs/operating/restoring.md).

import { ShoalError } from '../../../../common/errors.ts'
import type { ClusterPort } from '../../../../data/cluster-port.ts'
import type { ClusterState } from '../../../../data/state.ts'
import { startTask } from '../../../../state/documents/tasks.ts'
import { fillOf } from '../../../../state/fills.ts'
import { findVolume } from '../../../../state/lookups.ts'
import { isServing } from '../../../../state/sites.ts'
import { expiryCommand } from '../../../volume/clone-lifetime.ts'
import type { SiteContext } from '../../jobs/job.ts'
import type { BackupSelector } from '../history/selection.ts'
import { type RestoreView, restoreView } from '../job-views.ts'
import { restoreStep } from './restore-steps.ts'
import { linkRestore, newRestoreTask, taskOfRestore } from './restore-task.ts'

/** How long a request waits for the snapshots that save the content of its volumes. */
const saveMs = 10_000

/** Waits a moment until clients can use the existing volumes, by their IDs, whose restores have begun. */
export async function untilSaved(cluster: ClusterPort, volumes: readonly number[]): Promise<void> {
  const isAwaited = (state: ClusterState) =>
    state.sites.restores
      .filter(job => volumes.includes(job.volume) && !job.status.error)
      .some(job => fillOf(state, job) && !isServing(state, job))
  // The restores have begun, and the request must say so.
  await cluster
    .until(saveMs, async () => !isAwaited(await cluster.state()) || undefined)
    .catch(() => undefined)
}

/**
 * Lets the restore of the volume `name` copy all that it lacks, with a task, and ends the volume's expiry.
 * @throws ShoalError `not_found` unless that volume is being restored from the selected backup.
 */
export function resumeRestore(
  { cluster, selfId }: SiteContext,
  wanted: BackupSelector & { name: string; skip_damaged: boolean; dry_run?: boolean },
): Promise<RestoreView> {
  const { name, target, snapshot, prefix } = wanted
  const jobIn = (state: ClusterState) => {
    const { id } = findVolume(state, name)
    const job = state.sites.restores.find(one => one.volume === id && fillOf(state, one))
    const { source } = job ?? {}
    const isMeant = source?.target === target && source.volume === wanted.volume
    if (job && isMeant && (snapshot ?? source.snapshot) === source.snapshot) return job
    throw new ShoalError('not_found', `${name} lacks nothing of ${target}/${wanted.volume}`, {
      next: 'list the restores: shoal backup status',
    })
  }
  return cluster.change(state => {
    const job = jobIn(state)
    const { volume, source } = job
    const skips_damage = wanted.skip_damaged || source.skips_damage === true
    const starter = { peer: selfId()!, prefix, destinations: [] }
    const task = taskOfRestore(state, job) ? null : newRestoreTask([[source.volume, name]], starter)
    const writes = [
      restoreStep(volume, { step: 'serve', is_on_demand: false, skips_damage }),
      ...(findVolume(state, name).expiry && !job.in_place
        ? [expiryCommand(state, volume, null)]
        : []),
      ...(task
        ? [startTask(state, task), linkRestore(state, volume, { task: task.id, member: 0 })]
        : []),
    ]
    return {
      writes: wanted.dry_run ? [] : writes,
      reply: (after: { state: ClusterState }) => restoreView(after.state, job),
    }
  })
}
