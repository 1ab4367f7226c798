// Implements `shoal backup restore --group`: chooses the backups of one instant, and starts their restores.
import type { ApiClient } from '../../api/client.ts'
import { ShoalError, toShoalError } from '../../common/errors.ts'
import {
  type Backup,
  chooseGroup,
  formerMembers,
  laterThanGroup,
  takenAloneSince,
} from './selection.ts'
import {
  chooseOne,
  exists,
  hasSucceeded,
  listBackups,
  type RestoreOptions,
  rowOf,
  startRestore,
  type VolumeRestore,
  warned,
  writersOf,
} from './volumes.ts'

const mixedGroupText = 'only a part of the group has been rolled back'

type GroupSelector = Parameters<typeof chooseGroup>[1]

/** The restore of all volumes of a group backup, with the same options for each. */
export class GroupRestore {
  readonly #api: ApiClient
  readonly #options: RestoreOptions

  constructor(api: ApiClient, options: RestoreOptions) {
    this.#api = api
    this.#options = options
  }

  /**
   * Starts to restore the group of one backup; see `chooseGroup`. If one volume cannot be started, the others
   * are cancelled, because volumes of different instants do not belong together.
   * @throws ShoalError `conflict` if several clusters have backed the volume up and none is named; the
   *   errors of `chooseGroup` and of a restore.
   */
  async start(wanted: GroupSelector, cluster: string | null): Promise<VolumeRestore[]> {
    const backups = await listBackups(this.#api, wanted.target, cluster, this.#options.at_ms)
    const selector = await this.#underFiledName(wanted, backups)
    const isNewest = selector.snapshot === null
    const writers = writersOf(backups.filter(one => one.volume === selector.volume))
    if (isNewest && writers.size > 1) {
      const message = `several clusters have backed up a volume named ${selector.volume}`
      throw new ShoalError('conflict', message, { next: chooseOne(writers) })
    }
    const members = chooseGroup(backups, selector, this.#options.skip_damaged)
    if (isNewest && this.#options.rollback) await this.#refuseChangedGroup(backups, members)
    const later = isNewest ? laterThanGroup(backups, members) : undefined
    if (later) throw skippedBackupError(later, members[0]!, this.#options.rollback === true)
    const all = (await this.#rollBackTogether(members)) ?? (await this.#startEach(members))
    const names = formerMembers(backups, members)
      .map(one => one.volume)
      .join(', ')
    const omission = names && `earlier backups of the group also had ${names}, which this one lacks`
    all[0] = warned(all[0]!, omission)
    return all
  }

  /**
   * Returns the selector with the name under which the target has the group backup. That is a former name if
   * the volume has been renamed since.
   */
  async #underFiledName(
    selector: GroupSelector,
    backups: readonly Backup[],
  ): Promise<GroupSelector> {
    const { target, volume, snapshot } = selector
    const isMeant = (one: Backup) =>
      one.group_size !== null && (snapshot === null || one.snapshot === snapshot)
    if (backups.some(one => one.volume === volume && isMeant(one))) return selector
    const own = await this.#api.call('backup.list', { params: { name: target }, query: { volume } })
    return { ...selector, volume: own.findLast(isMeant)?.volume ?? volume }
  }

  /** @throws ShoalError `conflict` if volumes may have left the group, so that the operator must choose. */
  async #refuseChangedGroup(backups: readonly Backup[], members: readonly Backup[]): Promise<void> {
    for (const one of formerMembers(backups, members))
      if (await exists(this.#api, one.volume + this.#options.suffix))
        throw omissionError(one, members[0]!)
    const alone = takenAloneSince(backups, members)
    if (alone && (await this.#hasGroupSchedule(alone))) throw outdatedGroupError(alone, members[0]!)
  }

  /** Returns whether the schedule of a group backs the volume of a backup up to the same target. */
  async #hasGroupSchedule({ target, volume }: Backup): Promise<boolean> {
    const { backups } = await this.#api.call('backup.status')
    const job = backups.find(one => one.volume === volume && one.target === target)
    const schedules = await this.#api.call('named_schedule.list')
    return schedules.some(one => one.group && job?.named_schedules.includes(one.name))
  }

  /**
   * Starts a rollback that the cluster completes for all members or for none. Returns null if the options
   * ask for another kind of restore.
   */
  async #rollBackTogether(backups: readonly Backup[]): Promise<VolumeRestore[] | null> {
    const { rollback, suffix, encrypt, skip_damaged, policy, with_settings } = this.#options
    // The route for one volume explains why a rollback takes no settings.
    if (!rollback || policy !== null || with_settings) return null
    const members = backups.map(({ volume }) => ({ volume, name: volume + suffix }))
    const { target, snapshot } = backups[0]!
    const body = { target, snapshot, members, encrypt, skip_damaged }
    const started = await this.#api.call('backup.roll_back_group', { body })
    return started.map(one => ({ ...rowOf(one), is_joint: true }))
  }

  async #startEach(members: readonly Backup[]): Promise<VolumeRestore[]> {
    const [api, options] = [this.#api, this.#options]
    for (const member of members)
      await startRestore(api, member, true, { ...options, dry_run: true })
    const all: VolumeRestore[] = []
    try {
      for (const member of members) all.push(await startRestore(api, member, true, options))
    } catch (thrown) {
      await Promise.allSettled(
        all.map(({ volume }) => api.call('backup.cancel', { body: { volume } })),
      )
      // The rollback of a small volume may have ended before its cancellation.
      const done: VolumeRestore[] = []
      for (const one of options.rollback ? all : [])
        if (await hasSucceeded(api, one)) done.push(one)
      if (done.length === 0) throw thrown
      const { code, message } = toShoalError(thrown)
      throw new ShoalError(code, mixedGroupText, {
        why: message,
        next: `correct that and repeat the command; or undo it: ${undoCommands(done)}`,
      })
    }
    return all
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

/** Returns the error for a group rollback that has failed for some volumes, or null if none has failed. */
export function groupRollbackError(all: readonly VolumeRestore[]): ShoalError | null {
  const failed = all.filter(one => one.state === 'failed').map(one => one.volume)
  const done = all.filter(one => one.state === 'restored' || one.state === 'incomplete')
  if (all.some(one => one.is_joint && one.state === 'running')) {
    return new ShoalError(
      'io',
      'the rollback of the group waits, and none of its volumes can be used',
      {
        why: `the restore of ${failed.join(', ')} has failed`,
        next: `correct the cause, and it continues; or undo it for all: shoal backup cancel ${failed[0]}`,
      },
    )
  }
  if (failed.length === 0 || done.length === 0) return null
  const cancels = failed.map(volume => `shoal backup cancel ${volume}`).join('; ')
  return new ShoalError('io', mixedGroupText, {
    why: `the restore of ${failed.join(', ')} has failed, so the volumes must not be used together`,
    next: `correct the cause, and it continues; or undo the rollback: ${cancels}; ${undoCommands(done)}`,
  })
}

function undoCommands(done: readonly VolumeRestore[]): string {
  return done.map(one => `shoal snapshot rollback ${one.snapshot}`).join('; ')
}
