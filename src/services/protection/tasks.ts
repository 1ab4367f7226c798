// Presents the backups, restores, verifications and mirror transfers that have work as tasks, and
// cancels them for `shoal task`. The status lists them too.

import { ShoalError } from '../../common/errors.ts'
import { ProgressMeter } from '../../common/progress-meter.ts'
import type { ClusterState } from '../../data/state.ts'
import { backupJobs, hasWork } from '../../state/backup-queue.ts'
import {
  type ClusterRestoreRecord,
  clusterRestoreId,
  unfinishedRestore,
} from '../../state/documents/cluster-restore.ts'
import type { TaskView } from '../tasks/task-view.ts'
import type { Backups } from './backups/backups.ts'
import {
  backupJobViews,
  type RestoreView,
  restoreView,
  verifyJobView,
} from './backups/job-views.ts'
import { cancelledRebuild } from './backups/restoring/cluster-restore-task.ts'
import type { ClusterRestores } from './backups/restoring/cluster-restores.ts'
import type { SiteContext } from './jobs/job.ts'
import { type JobView, mirrorView } from './mirrors/mirror-view.ts'

/** A task, and how it is ended. */
interface JobTask {
  view: TaskView
  /** How to cancel the task, if that is possible. `effect` describes what remains afterwards. */
  cancellation?: { effect: string; run: () => Promise<unknown> }
  /** Why a task has no `cancellation`, and what stops it instead. */
  refusal?: { why: string; next: string }
}

const restartReason = 'it would start again by itself'

/** Maps the state of a job that has work to the state that its task shows. */
const taskStates: Record<string, string> = {
  waiting: 'waiting',
  running: 'running',
  initial: 'running',
  syncing: 'running',
  late: 'running',
  failed: 'retrying',
}

/** Lists and cancels the tasks of backups, restores, verifications and mirrors. */
export class ProtectionTasks {
  readonly #context: SiteContext
  readonly #backups: Backups
  readonly #clusterRestores: ClusterRestores
  /** The samples of each running transfer, by `meterKey`. Every listing adds one. */
  #meters = new Map<string, ProgressMeter>()

  constructor(context: SiteContext, backups: Backups, clusterRestores: ClusterRestores) {
    this.#context = context
    this.#backups = backups
    this.#clusterRestores = clusterRestores
  }

  async list(): Promise<TaskView[]> {
    const { cluster } = this.#context
    return this.listIn(await cluster.state(), await cluster.nowMs())
  }

  /** Returns the tasks of `state` at the cluster time `nowMs`. A rate needs an earlier listing. */
  listIn(state: ClusterState, nowMs: number): TaskView[] {
    const earlier = this.#meters
    this.#meters = new Map()
    return this.#all(state, nowMs).map(({ view }) => {
      if (view.state !== 'running' || view.unit !== 'bytes') return view
      const meter = earlier.get(meterKey(view)) ?? new ProgressMeter()
      this.#meters.set(meterKey(view), meter)
      const left = view.total - view.done
      const { perSecond } = meter.sample(this.#context.clock.monotonicMs(), left)
      if (perSecond === null) return view
      return { ...view, rate: Math.round(perSecond), eta_seconds: Math.ceil(left / perSecond) }
    })
  }

  /**
   * Returns how the task `id` is cancelled, or undefined if it is none of these.
   * @throws ShoalError `refused` for one that is stopped in another way.
   */
  async planCancellation(id: string): Promise<JobTask['cancellation']> {
    const { cluster } = this.#context
    const all = this.#all(await cluster.state(), await cluster.nowMs())
    const task = all.find(one => one.view.id === id)
    if (!task?.refusal) return task?.cancellation
    throw new ShoalError('refused', `${id} cannot be cancelled`, task.refusal)
  }

  #clusterRestore(state: ClusterState): JobTask[] {
    const record = unfinishedRestore(state)
    if (!record) return []
    const cancellation = { effect: cancelledRebuild, run: () => this.#clusterRestores.cancel() }
    return [{ view: clusterRestoreView(record), cancellation }]
  }

  #all(state: ClusterState, nowMs: number): JobTask[] {
    const { sites } = state
    // Most backup jobs are idle, and their views would slow the status down.
    const active = backupJobs(state).filter(job => job.status.error || hasWork(state, job))
    const backups = backupJobViews(state, active, nowMs)
    const restores = sites.restores.map(job => restoreView(state, job))
    const verifications = sites.verifications.map(job => verifyJobView(state, job, nowMs))
    const senders = sites.mirrors
      .map(mirror => mirrorView(state, mirror, nowMs))
      .filter(one => one.role !== 'secondary')
    const isTask = (job: { state: string }) => job.state in taskStates
    return [
      ...this.#clusterRestore(state),
      ...backups.filter(isTask).map(job => ({
        view: viewOf(
          'backup',
          `${job.volume}@${job.target}`,
          `${job.volume} to ${job.target}`,
          job,
        ),
        cancellation: {
          effect: 'the earlier backups stay, and a schedule takes the next one',
          run: () => this.#backups.cancel(job.volume, (_, target) => target === job.target),
        },
      })),
      ...restores.filter(isTask).map(job => ({
        view: viewOf('restore', job.volume, `${job.backup} into ${job.volume}`, job),
        cancellation: {
          effect: effectOfCancelling(job),
          run: () => this.#backups.cancel(job.volume),
        },
      })),
      ...verifications.filter(isTask).map(job => ({
        view: viewOf('verify', job.target, `the backups in ${job.target}`, job),
        refusal: {
          why: restartReason,
          next: `end the periodic verification: shoal backup verify ${job.target} --every never`,
        },
      })),
      ...senders.filter(isTask).map(mirror => ({
        view: viewOf('mirror', mirror.name, `to cluster ${mirror.partner}`, mirror),
        refusal: {
          why: restartReason,
          next: `pause the mirror: shoal mirror set ${mirror.name} --pause`,
        },
      })),
    ]
  }
}

function effectOfCancelling({ volume, into, has_clients }: RestoreView): string {
  if (has_clients) return `${volume} has been used, so it stays, and fetches only what is used`
  return into === 'new_volume'
    ? `the incomplete volume ${volume} is deleted`
    : `${volume} and the rest of its group keep their earlier content`
}

/**
 * Returns the key under which a task's progress is measured. All backups of a volume have one task
 * ID, so it includes the size, which tells them apart.
 */
function meterKey({ id, total }: TaskView): string {
  return `${id} ${total}`
}

function clusterRestoreView(record: ClusterRestoreRecord): TaskView {
  const { request, state, done, total, problems, error } = record
  const [problem] = problems.map(({ kind, name, why }) => `${kind} ${name}: ${why}`)
  const remark = error?.message ?? problem
  return {
    id: clusterRestoreId,
    kind: 'restore',
    state: error || state === 'stalled' ? 'retrying' : state,
    done,
    total,
    unit: 'items',
    message: `${done} of ${total} volumes are back from ${request.target}${remark ? `; ${remark}` : ''}`,
    rate: null,
    eta_seconds: null,
    members_left: null,
  }
}

function viewOf(
  kind: string,
  subject: string,
  description: string,
  { state, progress, error, peer }: JobView & { state: string },
): TaskView {
  const place = peer === null ? '' : `, on ${peer}`
  const remark = state === 'waiting' ? 'more urgent ones go first' : error?.message
  return {
    id: `${kind}-${subject}`,
    kind,
    state: taskStates[state]!,
    done: progress?.done ?? 0,
    total: progress?.total ?? 0,
    unit: 'bytes',
    message: `${description}${place}${remark ? `; ${remark}` : ''}`,
    rate: null,
    eta_seconds: null,
    members_left: null,
  }
}
