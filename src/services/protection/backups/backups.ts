// The operator's commands for backup jobs (docs/operating/backups.md): starting, scheduling, listing and
// cancelling them. They only change the cluster state, and `BackupWriter` does the work that follows.

import { ShoalError } from '../../../common/errors.ts'
import { writeCommands } from '../../../data/documents.ts'
import type { ClusterState, VolumeRecord } from '../../../data/state.ts'
import { isEncrypted } from '../../../data/state.ts'
import { volumeNamed } from '../../../data/state-delta.ts'
import type { Decision } from '../../../data/transaction.ts'
import { backupsOfVolume, jobRecord, queueOfJob } from '../../../state/backup-queue.ts'
import { plaintextError } from '../../../state/keys.ts'
import { findIntactVolume, findVolume, recycledNamed } from '../../../state/lookups.ts'
import { endRestoreAdvice } from '../../../state/restore-advice.ts'
import {
  ownSchedules,
  removalWrites,
  scheduleKey,
  scheduleWrites,
} from '../../../state/schedules/records.ts'
import { ownBackupSchedule } from '../../../state/schedules/short-forms.ts'
import { reservedVolumes } from '../../../state/sites.ts'
import type { SiteContext } from '../jobs/job.ts'
import { refuseUnrecordedEnd } from './history/expiry.ts'
import { defaultFullEveryMs } from './history/retention.ts'
import { type JobScope, requireRestoresIn, scheduledBackupError } from './job-scope.ts'
import {
  type BackupJobView,
  backupJobViews,
  listedJobs,
  type NewSchedule,
  type RestoreView,
  restoreView,
  rulesOf,
  type VerifyJobView,
  verifyJobView,
} from './job-views.ts'
import { abandonRestores, jointRestores, keepsVolumes } from './restoring/restore-task.ts'
import { refuseUnfit } from './targets/target-checks.ts'
import { findTarget } from './targets/target-records.ts'
import type { Targets } from './targets/targets.ts'
import { backupStep, cancelBackup } from './writing/backup-task.ts'
import { newBackupName, newBackups } from './writing/queue.ts'

/** The backups of one instant to take. `limit` is in bytes per second, for all volumes together. */
export interface NewGroup {
  volumes: string[]
  target: string
  full: boolean
  limit: number | null
  freeze: boolean
  /** The prefix to which the caller is limited. */
  prefix?: string | null
}

/** The name of the backups that a request has started, and the ID of their task. */
interface StartedBackup {
  snapshot: string
  task: string
}

/** What `Backups.cancel` has ended. */
type Cancelled = { cancelled: 'restore' | 'restore_in_place' | 'copying' | 'notice' | 'backup' }

/** The backup service. Its methods throw `not_found` for an unknown volume or target. */
export class Backups {
  readonly #context: SiteContext
  readonly #targets: Targets

  constructor(context: SiteContext, targets: Targets) {
    this.#context = context
    this.#targets = targets
  }

  /**
   * Checks that a backup would not store encrypted data in the clear.
   * @throws ShoalError `refused` if the volume is encrypted, and the target is not.
   */
  async refusePlainTarget(volume: string, target: string): Promise<void> {
    const state = await this.#context.cluster.state()
    const isPlain = state.sites.targets.some(one => one.name === target && !one.is_encrypted)
    if (isPlain && isEncrypted(findVolume(state, volume)))
      throw plaintextError(volume, `its backups in ${target}`, 'use a target with a key; or, ')
  }

  /**
   * Starts a backup of one volume. It returns the job, whose `last` backup is still the earlier
   * one.
   */
  async create(
    volume: string,
    target: string,
    full: boolean,
    limit: number | null,
    prefix: string | null = null,
  ): Promise<BackupJobView & StartedBackup> {
    const { id } = findVolume(await this.#context.cluster.state(), volume)
    const { last } = await this.#viewOf(id, target)
    const started = await this.createGroup({
      volumes: [volume],
      target,
      full,
      limit,
      freeze: false,
      prefix,
    })
    return { ...(await this.#viewOf(id, target)), last, ...started }
  }

  /**
   * Takes one snapshot of each volume at the same instant, starts the task that backs them up, and returns
   * the name that they share. A job that is failing tries again at once. It throws like `Snapshots.create`.
   */
  async createGroup(
    { volumes: names, target, full, limit, freeze, prefix = null }: NewGroup,
    signal?: AbortSignal,
  ): Promise<StartedBackup> {
    const { cluster, snapshots, selfId } = this.#context
    const check = (state: ClusterState) => {
      const volumes = names.map(name => findVolume(state, name))
      refuseUnfit(findTarget(state, target), null)
      refuseReserved(state, volumes)
      return volumes
    }
    const state = await cluster.state()
    const volumes = check(state)
    const jobs = volumes.map(({ id }) => jobRecord(state, { volume: id, target }))
    const request = { target, is_full: full, limit, peer: selfId()!, prefix }
    const name = newBackupName(await cluster.nowMs())
    const { task, snapshot, writes } = newBackups(volumes, name, request)
    const wanted = {
      snapshots: volumes.map(one => `${one.name}@${snapshot}`),
      keep_ms: null,
      lock_ms: null,
      freeze,
      // The limits on snapshot space never stop a backup, but they stop a queue from growing.
      force: jobs.every(job => queueOfJob(state, job).every(one => one.member.phase)),
    }
    await cluster.provided(check, () => snapshots.create(wanted, signal, writes))
    const retry = { step: 'report', status: { progress: null, error: null } } as const
    const retries = (now: ClusterState) =>
      jobs.filter(job => jobRecord(now, job).status.error).map(job => backupStep(job, retry))
    // The backups are queued, and a job also retries by itself.
    if (jobs.some(job => job.status.error)) await cluster.change(retries).catch(() => undefined)
    return { snapshot, task }
  }

  /** Adds or replaces the own schedule of a volume for a target. */
  async schedule(
    volume: string,
    destination: { target: string; decrypt: boolean },
    wanted: NewSchedule,
  ): Promise<BackupJobView> {
    const { cluster } = this.#context
    const { id } = findVolume(await cluster.state(), volume)
    const full_every_ms = wanted.full_every_ms ?? defaultFullEveryMs(rulesOf(wanted))
    const short = { ...rulesOf(wanted), full_every_ms, limit: wanted.limit }

    await cluster.change(state => {
      findVolume(state, volume)
      refuseUnfit(findTarget(state, destination.target), wanted.every_ms)
      return writeCommands(scheduleWrites(state, ownBackupSchedule(id, destination, short)))
    })
    return this.#viewOf(id, destination.target)
  }

  /** Removes a schedule, and keeps its backups. The volume may be in the recycle bin. */
  async unschedule(name: string, target: string): Promise<void> {
    const scheduleIn = (state: ClusterState) => {
      const own = ownSchedules(state, findJobOwner(state, name).id).find(
        one => one.target === target,
      )
      if (own) return own
      throw new ShoalError('not_found', `${name} has no backup schedule for ${target}`, {
        next: 'list the schedules: shoal schedule list',
      })
    }
    const state = await this.#context.cluster.state()
    await refuseUnrecordedEnd(state, scheduleIn(state), () => this.#targets.open(target))
    await this.#context.cluster.change(now => removalWrites(now, scheduleKey(scheduleIn(now))))
  }

  async status(): Promise<{
    backups: BackupJobView[]
    restores: RestoreView[]
    verifications: VerifyJobView[]
  }> {
    const nowMs = await this.#context.cluster.nowMs()
    const state = await this.#context.cluster.state()
    return {
      backups: backupJobViews(state, listedJobs(state), nowMs),
      restores: state.sites.restores.map(job => restoreView(state, job)),
      verifications: state.sites.verifications.map(job => verifyJobView(state, job, nowMs)),
    }
  }

  /**
   * Abandons the restore of a volume with those of its group, or else its running backups. With a
   * `target`, it abandons only the backups to that one. Returns what it has ended.
   * @throws ShoalError `denied` if such a restore is outside `scope`, whereas other backups just continue.
   */
  async cancel(name: string, scope: JobScope = () => true, target?: string): Promise<Cancelled> {
    const { cluster } = this.#context

    return cluster.change((state): Decision<Cancelled> => {
      const { id } = findJobOwner(state, name)
      const restore = state.sites.restores.find(one => one.volume === id)
      if (restore && target === undefined) {
        requireRestoresIn(scope, state, jointRestores(state, restore))
        const undone = restore.in_place ? 'restore_in_place' : 'restore'
        const kind = keepsVolumes(state, restore) ? 'copying' : undone
        return {
          writes: abandonRestores(state, restore, { state: 'cancelled' }),
          reply: () => ({ cancelled: restore.is_done ? 'notice' : kind }),
        }
      }
      const isMeant = (one: string) => (target ?? one) === one && scope(name, one)
      // A pending snapshot cannot be deleted.
      const meant = backupsOfVolume(state, id).filter(
        one => isMeant(one.task.data.target) && one.snapshot?.state !== 'pending',
      )
      const backups = meant.filter(({ task }) => scope(name, task.data.target, task.is_automatic))
      if (backups.length === 0 && meant.length > 0) throw scheduledBackupError(name)
      if (backups.length === 0) {
        throw new ShoalError('not_found', `no backup or restore of ${name} is running`, {
          next: 'shoal backup status',
        })
      }
      const writes = backups.flatMap(one => cancelBackup(state, one))
      return { writes, reply: () => ({ cancelled: 'backup' }) }
    })
  }

  async #viewOf(volume: number, target: string): Promise<BackupJobView> {
    const { cluster } = this.#context
    const state = await cluster.state()
    return backupJobViews(state, [jobRecord(state, { volume, target })], await cluster.nowMs())[0]!
  }
}

function refuseReserved(state: ClusterState, volumes: readonly VolumeRecord[]): void {
  const reserved = reservedVolumes(state)
  const volume = volumes.find(one => reserved.has(one.id))
  if (!volume) return
  const { id, name } = volume
  if (state.sites.restores.some(one => one.volume === id && !one.is_done))
    throw new ShoalError('busy', `${name} is being restored`, { next: endRestoreAdvice(state, id) })
  throw new ShoalError('busy', `${name} is the secondary of a mirror`, {
    next: 'back up the primary, or a clone of one of its snapshots',
  })
}

/**
 * Looks up a volume whose jobs are to be ended. One in the recycle bin is found as `NAME~ID`, and also by
 * its former name unless another volume has or had that name.
 */
function findJobOwner(state: ClusterState, name: string): VolumeRecord {
  const deleted = recycledNamed(state, name)
  const isUnambiguous = deleted.length === 1 && !volumeNamed(state, name)
  return isUnambiguous ? deleted[0]! : findIntactVolume(state, name)
}
