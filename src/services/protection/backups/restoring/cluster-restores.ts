// The job that rebuilds a lost cluster in this one (docs/internals/backups.md). It keeps the request and its
// progress in the cluster state. `SiteContext.restoreCluster` does the work, as a client of this peer's
// API.

import { ShoalError } from '../../../../common/errors.ts'
import { systemRandom } from '../../../../common/random.ts'
import type { DocumentWrite } from '../../../../data/command.ts'
import type { ClusterState } from '../../../../data/state.ts'
import { awaitsVolumes, awaitVolumes } from '../../../../state/documents/awaited-volumes.ts'
import {
  type ClusterRestoreProgress,
  type ClusterRestoreRecord,
  type ClusterRestoreRequest,
  clusterRestoreId,
  clusterRestores,
  isUnderWay,
  latestRestore,
} from '../../../../state/documents/cluster-restore.ts'
import { newTaskId, startTask, tasksOfKind } from '../../../../state/documents/tasks.ts'
import { ownSchedules, scheduleWrites } from '../../../../state/schedules/records.ts'
import type { Job } from '../../../tasks/job.ts'
import type { TaskKind } from '../../../tasks/task-kind.ts'
import { settleFollowers } from '../../../tasks/task-steps.ts'
import type { SiteContext } from '../../jobs/job.ts'
import { withheldSchedules } from '../format/settings.ts'
import { namesToRebuild } from '../restore-choice.ts'
import type { StoredBackups } from '../stored-backups.ts'
import { findTarget } from '../targets/target-records.ts'
import type { TargetUpkeep } from '../targets/upkeep.ts'
import { clusterRestoreTask } from './cluster-restore-task.ts'

/**
 * The limits on the problems that the record of a rebuild lists. They keep the record within the
 * size of a document.
 */
const problemsMax = 40
const textLengthMax = 400

/** The service for the rebuild of a cluster. */
export class ClusterRestores {
  readonly kind: TaskKind<object>
  readonly #context: SiteContext
  readonly #stored: StoredBackups
  readonly #upkeep: TargetUpkeep

  constructor(context: SiteContext, stored: StoredBackups, upkeep: TargetUpkeep) {
    this.kind = clusterRestoreTask(context)
    this.#context = context
    this.#stored = stored
    this.#upkeep = upkeep
  }

  /**
   * Starts a rebuild, or continues it with these options. The result has the ID of its task.
   * @throws ShoalError `not_found` for the target; `busy` while another cluster is being rebuilt.
   */
  async start(request: ClusterRestoreRequest): Promise<ClusterRestoreRecord & { task: string }> {
    // The job reports a target that cannot be read, and holds the names once it can.
    const names = await this.#namesOf(request).catch(() => undefined)
    const progress: ClusterRestoreProgress = { state: 'running', done: 0, total: 0, problems: [] }
    const record = { id: systemRandom.hex(8), request, ...progress, error: null }
    const id = newTaskId(clusterRestoreId)
    return this.#context.cluster.change(state => {
      findTarget(state, request.target)
      const old = clusterRestores.get(state, latestRestore)
      const isSame =
        old?.request.target === request.target && old.request.cluster === request.cluster
      if (old && !isSame && isUnderWay(old)) {
        throw new ShoalError('busy', `another rebuild from ${old.request.target} is running`, {
          next: `wait for it, or end it: shoal task cancel ${clusterRestoreId}`,
        })
      }
      const { waiting, writes } = settleFollowers(state, this.kind)
      const title = `the rebuild of cluster ${request.cluster} from ${request.target}`
      // The projects that it writes into are those which it creates.
      const task = {
        id,
        kind: this.kind,
        title,
        data: {},
        peer: this.#context.selfId()!,
        destinations: [],
      }
      if (waiting.length === 0) writes.push(startTask(state, task))
      const follower = waiting[0]?.id ?? id
      if (names) writes.push(...awaitVolumes(state, follower, names))
      return {
        writes: [...writes, clusterRestores.write(state, latestRestore, record)],
        reply: () => ({ ...record, task: follower }),
      }
    })
  }

  /** Returns the latest rebuild, or undefined if there was none or it was cancelled. */
  async latest(): Promise<ClusterRestoreRecord | undefined> {
    return clusterRestores.get(await this.#context.cluster.state(), latestRestore)
  }

  /** Forgets the rebuild. The restores that it has started continue. */
  async cancel(): Promise<void> {
    await this.#context.cluster.change(clusterRestores.edit(latestRestore, () => undefined))
  }

  jobs(state: ClusterState): Job[] {
    const { cluster, restoreCluster } = this.#context
    const record = clusterRestores.get(state, latestRestore)
    if (!record || !isUnderWay(record) || !restoreCluster) return []
    // An attempt of an earlier request must not change the record of a later one.
    const withFields = (old: ClusterRestoreRecord | undefined, fields: object) =>
      old?.id === record.id ? { ...old, ...fields } : old
    const save = async (progress: ClusterRestoreProgress) => {
      const problems = progress.problems
        .slice(0, problemsMax)
        .map(one => ({ ...one, why: one.why.slice(0, textLengthMax).toWellFormed() }))
      const fields = { ...progress, problems, error: null }
      await cluster.change(clusterRestores.edit(latestRestore, old => withFields(old, fields)))
    }
    const job: Job = {
      id: clusterRestoreId,
      kind: 'rebuild',
      destination: record.request.target,
      dueMs: 0,
      version: record.id,
      status: { progress: null, error: record.error },
      report: ({ error }, now) =>
        clusterRestores.edit(latestRestore, old => withFields(old, { error }))(now),
      run: async ({ signal }) => {
        await this.#holdNames(record.request)
        if (record.request.take_over) await this.#releaseSchedules()
        await restoreCluster(record.request, save, signal)
      },
    }
    return [job]
  }

  async #namesOf({ target, cluster }: ClusterRestoreRequest): Promise<string[]> {
    const all = await this.#stored.list(target, null, null)
    return namesToRebuild(all, cluster, await this.#upkeep.configuration(target, cluster))
  }

  /** Holds the names of the volumes, unless the request has done so. */
  async #holdNames(request: ClusterRestoreRequest): Promise<void> {
    const { cluster } = this.#context
    const lacking = (state: ClusterState) =>
      tasksOfKind(state, this.kind.name).filter(({ id }) => !awaitsVolumes(state, id))
    if (lacking(await cluster.state()).length === 0) return
    const names = await this.#namesOf(request)
    await cluster.change(state =>
      lacking(state).flatMap(({ id }) => awaitVolumes(state, id, names)),
    )
  }

  /** Gives the volumes that a rehearsal has restored their backup schedules. Idempotent. */
  async #releaseSchedules(): Promise<void> {
    const { cluster } = this.#context
    for (const key of withheldSchedules.all(await cluster.state()).keys())
      await cluster.change(state => releaseWrites(state, key))
  }
}

function releaseWrites(state: ClusterState, key: string): DocumentWrite[] {
  const withheld = withheldSchedules.get(state, key)
  // The volume may have been purged meanwhile.
  if (!withheld) return []
  const owner = Number(key)
  const isReplaced = ownSchedules(state, owner).some(one => one.target === withheld.target)
  const hasTarget = state.sites.targets.some(one => one.name === withheld.target)
  const writes = hasTarget && !isReplaced ? scheduleWrites(state, { ...withheld, owner }) : []
  return [withheldSchedules.write(state, key, undefined), ...writes]
}
