// Implements `shoal backup restore --group`: it chooses the backups of one instant, and starts the task that
// restores them.

import { ShoalError } from '../../../common/errors.ts'
import { volumeNamed } from '../../../data/state-delta.ts'
import { idleJob } from '../../../state/backup-queue.ts'
import { awaitVolumes } from '../../../state/documents/awaited-volumes.ts'
import { destinationsOf } from '../../../state/documents/task-destinations.ts'
import { startTask, taskOutcomes, taskRecords } from '../../../state/documents/tasks.ts'
import { backupSchedulesIn } from '../../../state/schedules/records.ts'
import type { SiteContext } from '../jobs/job.ts'
import type { GroupRollbacks } from './group-rollbacks.ts'
import type { RestoreView } from './job-views.ts'
import {
  type Backup,
  candidatesOf,
  chooseGroup,
  chooseOne,
  endsWithOwnGroup,
  formerMembers,
  laterThanGroup,
  takenAloneSince,
  writersOf,
} from './restore-choice.ts'
import type { Restores } from './restores.ts'
import { newRestoreTask, type RestoreOptions } from './restoring/restore-task.ts'
import type { StoredBackups } from './stored-backups.ts'

/** How long a request waits for its task to start all restores. */
const startMs = 600_000

/** A request. Without a `snapshot`, it means the newest backup of the group of `volume`. */
export interface NewGroupRestore extends Omit<RestoreOptions, 'snapshot'> {
  volume: string
  snapshot: string | null
  /** Limits the choice to the backups of the cluster with this name or ID. */
  cluster: string | null
  /** Limits the choice to the backups of this time or earlier, in ms since the Unix epoch. */
  at_ms?: number | undefined
  /** Is appended to the name of each original volume. */
  suffix: string
  rollback?: boolean | undefined
}

/** What the caller's token permits. */
export interface RestoreGuard {
  /** @throws ShoalError `denied` unless the caller may use these volumes. */
  checkNames: (names: string[]) => void
  /** Runs `work`, which takes a snapshot of each of these volumes. */
  withRoom: <T>(names: string[], work: () => Promise<T>) => Promise<T>
}

interface Parts {
  stored: StoredBackups
  restores: Restores
  rollbacks: GroupRollbacks
}

/** The service for the restores of groups. */
export class GroupRestores {
  readonly #context: SiteContext
  readonly #parts: Parts

  constructor(context: SiteContext, parts: Parts) {
    this.#context = context
    this.#parts = parts
  }

  /**
   * Starts to restore the group of one backup; see `chooseGroup`. If one volume cannot be started, the others
   * are cancelled, because volumes of different instants do not belong together.
   * @throws ShoalError `conflict` if the newest backup of the group is in doubt; the errors of `chooseGroup`
   *   and of a restore.
   */
  async start(wanted: NewGroupRestore, guard: RestoreGuard): Promise<RestoreView[]> {
    const { target, suffix, rollback, policy, encrypt, skip_damaged, with_settings, prefix } =
      wanted
    const { members, former } = await this.#choose(wanted)
    const { snapshot } = members[0]!
    const named = members.map(({ volume }) => ({ volume, name: volume + suffix }))
    guard.checkNames(named.map(one => one.name))
    const options = { target, snapshot, policy, encrypt, skip_damaged, with_settings, prefix }
    // The restore of one volume explains why a rollback takes no settings.
    if (rollback && (policy !== null || with_settings))
      await this.#parts.restores.start({ ...options, ...named[0]!, rollback, dry_run: true })
    const [first, ...others] = rollback
      ? await this.#rollBack({ ...options, members: named }, guard)
      : await this.#startEach(options, named)
    const omission = `earlier backups of the group also had ${former.join(', ')}, which this one lacks`
    const warning = [first!.warning ?? [], former.length > 0 ? omission : []].flat().join('; ')
    return [{ ...first!, ...(warning && { warning }) }, ...others]
  }

  /** Returns the members of the group backup, and the names of the volumes that have left it. */
  async #choose(wanted: NewGroupRestore): Promise<{ members: Backup[]; former: string[] }> {
    const { target, snapshot, rollback = false } = wanted
    const backups = candidatesOf(await this.#parts.stored.list(target, null, wanted.prefix), wanted)
    const volume = await this.#filedName(wanted, backups)
    const named = backups.filter(one => one.volume === volume)
    const writers = writersOf(named)
    if (snapshot === null && writers.size > 1) {
      // A rebuilt cluster continues the backups of the lost one.
      if (endsWithOwnGroup(named))
        return this.#choose({ ...wanted, cluster: named.at(-1)!.cluster_id })
      const message = `several clusters have backed up a volume named ${volume}`
      throw new ShoalError('conflict', message, { next: chooseOne(writers) })
    }
    const members = chooseGroup(backups, { target, volume, snapshot }, wanted.skip_damaged)
    const former = formerMembers(backups, members)
    if (snapshot === null && rollback) {
      const state = await this.#context.cluster.state()
      const omitted = former.find(one => volumeNamed(state, one.volume + wanted.suffix))
      if (omitted) throw omissionError(omitted, members[0]!)
      const alone = takenAloneSince(backups, members)
      const id = alone && volumeNamed(state, alone.volume)?.id
      if (alone && id && backupSchedulesIn(state)(idleJob(id, target)).some(one => one.group))
        throw outdatedGroupError(alone, members[0]!)
    }
    const later = snapshot === null && laterThanGroup(backups, members)
    if (later) throw skippedBackupError(later, members[0]!, rollback)
    return { members, former: former.map(one => one.volume) }
  }

  /** Returns the name under which the target has the group backup. A renamed volume has had another. */
  async #filedName(wanted: NewGroupRestore, backups: readonly Backup[]): Promise<string> {
    const { target, volume, snapshot, prefix } = wanted
    const isMeant = (one: Backup) =>
      one.group_size !== null && (snapshot === null || one.snapshot === snapshot)
    if (backups.some(one => one.volume === volume && isMeant(one))) return volume
    return (
      (await this.#parts.stored.list(target, volume, prefix)).findLast(isMeant)?.volume ?? volume
    )
  }

  async #rollBack(request: Parameters<GroupRollbacks['start']>[0], guard: RestoreGuard) {
    // A member may have been renamed, and so have left the caller's project.
    const wanted = await this.#parts.rollbacks.resolve(request, name => guard.checkNames([name]))
    const names = wanted.members.map(one => one.name)
    return guard.withRoom(names, () => this.#parts.rollbacks.start(wanted))
  }

  /** Checks each restore into a new volume, and waits until a task has started them all. */
  async #startEach(options: RestoreOptions, members: { volume: string; name: string }[]) {
    const { cluster, selfId } = this.#context
    const names = members.map(one => one.name)
    const destinations = destinationsOf(await cluster.state(), names)
    const views: RestoreView[] = []
    for (const member of members)
      views.push(await this.#parts.restores.start({ ...options, ...member, dry_run: true }))
    const pairs = members.map(({ volume, name }): [string, string] => [volume, name])
    const task = newRestoreTask(
      pairs,
      { peer: selfId()!, prefix: options.prefix, destinations },
      options,
    )
    await cluster.change(state => [startTask(state, task), ...awaitVolumes(state, task.id, names)])
    await cluster.until(startMs, async () => {
      const state = await cluster.state()
      const { step, ending } = taskRecords.get(state, task.id) ?? {}
      const outcome = taskOutcomes.get(state, task.id)
      if (outcome?.state === 'done' || (step === 1 && !ending)) return true
      if (!outcome) return undefined
      // The restores that skip damage may have ended already.
      if (outcome.error?.code === 'would_lose_data' && options.skip_damaged) return true
      const {
        code = 'conflict',
        message = `${task.title} was cancelled`,
        why,
        hint,
      } = outcome.error ?? {}
      throw new ShoalError(code, message, { why, next: hint })
    })
    return views.map(one => ({ ...one, task: task.id }))
  }
}

/**
 * Returns the error for a rollback to the group backup `chosen`, which lacks a volume that used to
 * be in the group. `former` is that volume's last backup.
 */
function omissionError(former: Backup, chosen: Backup): ShoalError {
  const { volume, name } = former
  return new ShoalError('conflict', `the newest backup of the group lacks ${volume}`, {
    why: `${volume} was a member until ${name}, and would not be rolled back`,
    next: `to include it: shoal backup restore ${name} --group --rollback; to leave it out: shoal backup restore ${chosen.name} --group --rollback`,
  })
}

/**
 * Returns the error for a rollback to the group backup `chosen`, which is older than the backup `alone` of
 * one member. If all other volumes have left the group, `chosen` can be of any age.
 */
function outdatedGroupError(alone: Backup, chosen: Backup): ShoalError {
  const { volume, name } = alone
  return new ShoalError('conflict', `${volume} was backed up alone after the last group backup`, {
    why: `${name} is newer than ${chosen.name}; the other volumes may have left the group`,
    next: `to roll all back to the older backup: shoal backup restore ${chosen.name} --group --rollback; to roll back only ${volume}: shoal backup restore ${name} ${volume} --rollback`,
  })
}

/** Returns the error for a restore of the group backup `chosen`, which can be far older than `later`. */
function skippedBackupError(later: Backup, chosen: Backup, isRollback: boolean): ShoalError {
  return new ShoalError('conflict', `the last complete group backup is from ${chosen.taken_at}`, {
    why: `${later.name} is newer, but belongs to no complete and intact group`,
    next: `to restore the older one: shoal backup restore ${chosen.name} --group${isRollback ? ' --rollback' : ''}`,
  })
}
