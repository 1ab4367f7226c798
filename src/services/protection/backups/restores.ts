// Implements `shoal backup restore` for one volume (docs/operating/restoring.md). It checks the
// backup and its destination, and records the restore. `Restorer` does the work that follows.

import { ShoalError, toShoalError } from '../../../common/errors.ts'
import { checkNewVolumeName, isSnapshotName } from '../../../common/names.ts'
import { systemRandom } from '../../../common/random.ts'
import type { Command, CommandOf } from '../../../data/command.ts'
import { writeCommands } from '../../../data/documents.ts'
import { requireLevel } from '../../../data/level.ts'
import type { ClusterState, RestoreSource } from '../../../data/state.ts'
import { policyName } from '../../../data/state.ts'
import { isRehearsing } from '../../../state/documents/cluster-restore.ts'
import { destinationsOf } from '../../../state/documents/task-destinations.ts'
import { startTask } from '../../../state/documents/tasks.ts'
import { newKey } from '../../../state/keys.ts'
import { expiryCommand } from '../../volume/clone-lifetime.ts'
import { createVolumes, type VolumeCreation } from '../../volume/settings.ts'
import { checkSize, choosePolicy, refuseTaken } from '../../volume/volumes.ts'
import type { SiteContext } from '../jobs/job.ts'
import { type Chain, linksOf } from './format/archive.ts'
import { fullName, idOf, writerOf } from './format/layout.ts'
import {
  essentialSettings,
  labelAndScheduleCommands,
  restoredSettings,
  type SavedSettings,
} from './format/settings.ts'
import { imageInPool } from './history/clone-backups.ts'
import { DamageLog } from './history/damage.ts'
import { refuseOfRenamed } from './history/owners.ts'
import type { BackupSelector } from './history/selection.ts'
import { destinationOf, type RestoreDestination, type RestoreView } from './job-views.ts'
import { planInPlace } from './restoring/in-place.ts'
import { refuseOversized } from './restoring/restore-space.ts'
import {
  damagedError,
  describeDamage,
  refuseWrongContent,
  restoreStep,
} from './restoring/restore-steps.ts'
import {
  linkRestore,
  newRestoreTask,
  type RestoreLink,
  servesClients,
} from './restoring/restore-task.ts'
import { resumeRestore, untilSaved } from './restoring/serving.ts'
import type { StoredBackups } from './stored-backups.ts'
import { findTarget } from './targets/target-records.ts'

/** A restore to start. */
export interface NewRestore extends BackupSelector {
  /** A new volume; an existing one with `rollback`; or a new snapshot of one, as `VOLUME@NAME`. */
  name: string
  rollback?: boolean
  policy: string | null
  skip_damaged: boolean
  /** Whether to encrypt the new volume. By default, it is encrypted if the original was. */
  encrypt?: boolean | undefined
  /** Whether the new volume gets the settings, labels and schedules of the original. */
  with_settings?: boolean | undefined
  dry_run?: boolean
  /** Whether only the ranges that clients use are fetched. Such a restore has no task. */
  on_demand?: boolean | undefined
  /** The time after which the new volume of a restore on demand is purged. */
  keep_ms?: number | undefined
  /** Whether `name` is the volume of a restore on demand, which is to copy everything from now on. */
  resume?: boolean | undefined
  /** The place of the restore in the task of its group. By default, it gets a task of its own. */
  link?: RestoreLink
  /** The ID of the task that restores all volumes of a target. */
  parent?: string
}

/** Returns the writes that make the restore of the volume with this ID part of its task, and let it serve. */
type Linking = (state: ClusterState, volume: number) => Command[]

/** The service that starts restores. */
export class Restores {
  readonly #context: SiteContext
  readonly #stored: StoredBackups

  constructor(context: SiteContext, stored: StoredBackups) {
    this.#context = context
    this.#stored = stored
  }

  /**
   * Starts a restore. Clients can use its volume at once, except below level 6 and for a new snapshot.
   * @throws ShoalError `exists`; `would_lose_data` if objects are missing or a test restore has found wrong
   *   content, unless damage is to be skipped; `no_space`;
   *   `conflict` if no backup is named, and the newest may be that of an unrelated volume;
   *   `refused` if the volume is to be encrypted, and the cluster has no key; the errors of `planInPlace`.
   */
  async start(wanted: NewRestore): Promise<RestoreView> {
    const { target, skip_damaged, on_demand = false } = wanted
    const state = await this.#context.cluster.state()
    checkDemand(state, wanted)
    if (wanted.resume) return resumeRestore(this.#context, wanted)
    const isInPlace = checkDestination(state, wanted)
    const { archive, id, warning } = await this.#stored.choose(wanted)
    if (wanted.rollback && wanted.snapshot === null && wanted.name === wanted.volume)
      refuseOfRenamed(state, wanted, [id])
    const chain = await archive.chain(id)
    await new DamageLog(this.#context.cluster, archive).addGaps(id, chain)
    if (!chain.isComplete && (!skip_damaged || chain.size === 0))
      throw damagedError(fullName(target, id), describeDamage(chain))
    if (!skip_damaged) await refuseWrongContent(archive, id, chain)
    const source = { target, ...idOf(id), skips_damage: skip_damaged }
    const { prefix, parent } = wanted
    const destinations = destinationsOf(state, [wanted.name])
    const starter = { peer: this.#context.selfId()!, prefix, parent, destinations }
    const needsTask = !wanted.link && !wanted.dry_run && !on_demand
    const task = needsTask ? newRestoreTask([[id.volume, wanted.name]], starter) : undefined
    const link = task ? { task: task.id, member: 0 } : wanted.link
    const serve = { step: 'serve', is_on_demand: on_demand, skips_damage: skip_damaged } as const
    const serves = (now: ClusterState) =>
      !isSnapshotName(wanted.name) && servesClients(now, link?.task)
    const linking: Linking = (now, volume) => [
      ...writeCommands(
        [task ? startTask(now, task) : [], link ? linkRestore(now, volume, link) : []].flat(),
      ),
      ...(serves(now) ? [restoreStep(volume, serve)] : []),
      ...(wanted.keep_ms === undefined ? [] : [expiryCommand(now, volume, wanted.keep_ms)]),
    ]
    const destination = await (isInPlace
      ? this.#restoreInPlace(wanted, source, chain, linking)
      : this.#restoreAsNew(wanted, source, chain, linking))
    const idle = { missing: [], peer: null, progress: null, error: null }
    const backup = fullName(target, id)
    const remarks = { ...(warning && { warning }), ...(task && { task: task.id }) }
    const shown = on_demand ? 'on_demand' : 'running'
    const fill = serves(state) && { unrestored: chain.size, has_clients: false }
    return { ...destination, backup, state: shown, ...idle, ...fill, ...remarks }
  }

  async #restoreAsNew(
    { name, policy, encrypt, with_settings, dry_run, on_demand, prefix = null }: NewRestore,
    source: RestoreSource,
    chain: Chain,
    linking: Linking,
  ): Promise<RestoreDestination> {
    const { cluster } = this.#context
    const state = await cluster.state()
    if (wasEncrypted(chain) && encrypt === undefined && state.keys.current === null) {
      throw new ShoalError(
        'refused',
        `${source.volume} was encrypted, but this cluster has no key`,
        {
          next: 'create one: shoal key create --recovery-file FILE; or, for an unencrypted volume, add --decrypt',
        },
      )
    }
    // The dry run of a rebuild has not created the policy, and must still report a missing cluster key.
    const key = await newKey(cluster, encrypt ?? wasEncrypted(chain))
    const saved = savedSettings(chain, with_settings === true)
    const settings = with_settings
      ? saved
      : essentialSettings(state, saved, { name, source, prefix })
    const chosen = choosePolicy(state, policy ?? settings.policy ?? null, name)
    const isCompressed = saved.compressed === true
    const block_size = blockSizeOf(chain) ?? 512
    const volume = {
      name,
      size_bytes: checkSize(chain.size, block_size),
      block_size,
      policy: chosen.id,
      ...key,
    }
    const start = async (origin?: [number, number]) => {
      const links = origin ? chain.links : linksOf(chain)
      if (!on_demand)
        await refuseOversized(
          this.#context,
          { ...chain, links },
          { name, policy: chosen.name, isCompressed },
        )
      if (dry_run) return
      await this.#startRestore(
        { type: 'start_restore', volume, source, origin },
        settings,
        linking,
      ).catch(thrown => {
        throw with_settings ? withSettingsAdvice(toShoalError(thrown)) : thrown
      })
    }
    // The operator may name a policy because that of the image is unavailable.
    const image = policy === null ? imageInPool(state, chain) : undefined
    await start(image && [image.volume.id, image.snapshot.id]).catch(thrown => {
      // The image may have another key or extent size, or too many ancestors.
      if (!image || !['invalid', 'limit', 'not_found'].includes(thrown.data?.code)) throw thrown
      return start()
    })
    return destinationOf(name, null)
  }

  async #restoreInPlace(
    { name, encrypt, dry_run, on_demand }: NewRestore,
    source: RestoreSource,
    chain: Chain,
    linking: Linking,
  ): Promise<RestoreDestination> {
    const { cluster } = this.#context
    const needsKey = wasEncrypted(chain) && encrypt !== false
    const content = { size: chain.size, block_size: blockSizeOf(chain), needsKey }
    const now = { nowMs: await cluster.nowMs(), random: systemRandom }
    const state = await cluster.state()
    const { volume, in_place } = planInPlace(state, name, content, now)
    const policy = policyName(state, volume.policy)
    // A thick volume writes into its reservation, which the cluster checks with the first snapshot.
    if (!volume.is_thick && !on_demand)
      await refuseOversized(this.#context, chain, {
        name,
        policy,
        isCompressed: volume.is_compressed,
      })
    if (!dry_run)
      await cluster.change(current => {
        planInPlace(current, name, content, now)
        const start = {
          type: 'start_restore_in_place',
          volume: volume.id,
          source,
          in_place,
        } as const
        return [start, ...linking(current, volume.id)]
      })
    if (!dry_run) await untilSaved(cluster, [volume.id])
    return destinationOf(volume.name, in_place)
  }

  /**
   * Creates the volume of a restore with its saved settings, and starts the job. A restore that
   * cannot get its settings leaves no volume, so that the command can be repeated.
   */
  async #startRestore(
    command: CommandOf<'start_restore'>,
    saved: SavedSettings,
    linking: Linking,
  ): Promise<void> {
    const { cluster } = this.#context
    const { volume, source } = command
    const { name, size_bytes, policy, key } = volume
    const decide = (state: ClusterState): VolumeCreation => {
      const target = findTarget(state, source.target)
      const isRehearsal = isRehearsing(state, source.target, writerOf(source.chain))
      const restored = {
        name,
        isEncrypted: Boolean(key),
        original: source.volume,
        target,
        isRehearsal,
      }
      return {
        command,
        size_bytes,
        policy,
        settings: restoredSettings(saved, restored),
        completion: id => [
          ...labelAndScheduleCommands(state, saved, id, restored),
          ...linking(state, id),
        ],
      }
    }
    // No other restore can have the ID of this new volume.
    const cancel = (id: number) => cluster.change(() => restoreStep(id, { step: 'cancel' }))
    await createVolumes(cluster, decide, cancel)
  }
}

/** @throws ShoalError `usage` or `unsupported` if the restore cannot be on demand, or expire. */
function checkDemand(state: ClusterState, wanted: NewRestore): void {
  const { name, on_demand, keep_ms, rollback, resume } = wanted
  if (keep_ms !== undefined && (!on_demand || rollback))
    throw new ShoalError('usage', 'only the new volume of a restore on demand can expire', {
      next: 'add --on-demand and name a new volume, or omit --keep',
    })
  if (!on_demand) return
  if (resume || isSnapshotName(name))
    throw new ShoalError('usage', `a ${resume ? 'resumed restore' : 'snapshot'} needs all data`, {
      next: 'omit --on-demand',
    })
  requireLevel(state, 6, 'a restore on demand')
}

/** Returns whether a restore is into an existing volume. */
function checkDestination(state: ClusterState, wanted: NewRestore): boolean {
  const { name, rollback, policy, encrypt, with_settings } = wanted
  if (!rollback && !isSnapshotName(name)) {
    refuseTaken(state, checkNewVolumeName(name))
    return false
  }
  if (policy === null && !encrypt && !with_settings && !(rollback && isSnapshotName(name)))
    return true
  throw new ShoalError('usage', 'an existing volume keeps its policy, its key and its settings', {
    next: 'name either VOLUME with --rollback or VOLUME@SNAPSHOT, without --policy, --encrypt and --with-settings',
  })
}

function blockSizeOf({ links }: Chain): number | undefined {
  return links.findLast(link => link.manifest)?.manifest?.block_size
}

function wasEncrypted({ links }: Chain): boolean {
  return links.some(link => link.manifest?.volume_encrypted)
}

function withSettingsAdvice({ code, message, why, next, data }: ShoalError): ShoalError {
  const advice = [next, 'if a saved setting is the cause, omit --with-settings'].filter(Boolean)
  return new ShoalError(code, message, { why, next: advice.join('; '), data })
}

/**
 * Returns the settings of a volume that were saved with its backup. If that manifest is damaged,
 * they come from the newest readable one in the chain.
 */
function savedSettings({ links }: Chain, areRequired: boolean): SavedSettings {
  const manifest = links.findLast(link => link.manifest)?.manifest
  if (manifest || !areRequired) return manifest?.settings ?? {}
  throw new ShoalError('not_found', 'the settings of this backup are lost', {
    why: 'no manifest of its chain can be read',
    next: 'omit --with-settings',
  })
}
