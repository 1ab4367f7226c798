// The operator's commands for backups (docs/operating/backups.md). Those that move volume data
// only change the cluster state; `BackupWriter` and `Restorer` do the work that follows.

import { ShoalError, toShoalError } from '../../../common/errors.ts'
import { checkName, checkNewVolumeName, isSnapshotName } from '../../../common/names.ts'
import { systemRandom } from '../../../common/random.ts'
import type { CommandOf } from '../../../data/command.ts'
import { writeCommands } from '../../../data/documents.ts'
import type { ClusterState, RestoreSource, VolumeRecord } from '../../../data/state.ts'
import { isActive, isEncrypted, policyName } from '../../../data/state.ts'
import { volumeNamed } from '../../../data/state-delta.ts'
import type { Decision } from '../../../data/transaction.ts'
import { backupJobs, idleJob, queuedSnapshots } from '../../../state/backup-queue.ts'
import { isRehearsing } from '../../../state/documents/cluster-restore.ts'
import { newKey, plaintextError } from '../../../state/keys.ts'
import { findIntactVolume, findVolume, recycledNamed } from '../../../state/lookups.ts'
import {
  backupSchedulesIn,
  ownSchedules,
  removalWrites,
  scheduleKey,
  scheduleProgress,
  scheduleWrites,
} from '../../../state/schedules/records.ts'
import { ownBackupSchedule } from '../../../state/schedules/short-forms.ts'
import { reservedVolumes, volumeById } from '../../../state/sites.ts'
import { createVolumes, type VolumeCreation } from '../../volume/settings.ts'
import { checkSize, choosePolicy, refuseTaken } from '../../volume/volumes.ts'
import type { SiteContext } from '../jobs/job.ts'
import { type Archive, type Chain, linksOf } from './archive.ts'
import { backupStep } from './backup-writer.ts'
import type { Entry } from './catalog.ts'
import { imageInPool } from './clone-backups.ts'
import { DamageLog } from './damage.ts'
import { refuseExported, refuseInUse, refuseKept } from './deletion-guards.ts'
import { refuseUnrecordedEnd, schedulesIn } from './expiry.ts'
import { FindingLog } from './findings.ts'
import { withGroupStates } from './groups.ts'
import { backupsBeforeRenames, backupsTakenOf, FormerChains, writtenBackups } from './history.ts'
import { ImageClaims } from './image-claims.ts'
import { planInPlace } from './in-place.ts'
import { type JobScope, requireRestoresIn } from './job-scope.ts'
import {
  type BackupJobView,
  backupJobViews,
  destinationOf,
  isoTime,
  listedJobs,
  type NewSchedule,
  type RestoreDestination,
  type RestoreView,
  type Retention,
  restoreView,
  type VerifyJobView,
  verifyJobView,
} from './job-views.ts'
import {
  type BackupId,
  clusterTag,
  fullName,
  hasSeveralWriters,
  idOf,
  isFrom,
  writerOf,
} from './layout.ts'
import { Owners, refuseOfRenamed } from './owners.ts'
import { knownCatalog, Pins } from './pins.ts'
import { queueBackups } from './queue.ts'
import { refuseOversized } from './restore-space.ts'
import {
  damagedError,
  describeDamage,
  jointRestores,
  refuseWrongContent,
  restoreStep,
} from './restorer.ts'
import {
  byPosition,
  defaultFullEveryMs,
  expiredBackups,
  type KeepReason,
  type RetentionRules,
  unexpiredBackups,
} from './retention.ts'
import {
  type BackupSelector,
  continuesIn,
  refuseUncertainNewest,
  select,
  takenBy,
  warningAbout,
} from './selection.ts'
import { labelAndScheduleCommands, restoredSettings, type SavedSettings } from './settings.ts'
import { findTarget, refuseUnfit, type Targets } from './targets.ts'
import type { TestRestores } from './test-restores.ts'
import { invalidateUsage } from './usage.ts'
import type { Verifier, VerifyView } from './verifier.ts'

/** A backup in a target. The sizes, in bytes, are null if its manifest is damaged. */
export interface BackupView extends BackupId {
  /** The full name of the backup, as `TARGET/VOLUME@SNAPSHOT`. */
  name: string
  target: string
  /**
   * `damaged` if damage is known in it, or in a backup before it in its chain. An `unconfirmed` one may be
   * forged, and is restored only if it is named.
   */
  state: 'ok' | 'damaged' | 'unconfirmed'
  /** Whether only a holder of the target's key can have written it. */
  signed: boolean
  taken_at: string | null
  size: number | null
  stored: number | null
  identity: string | null
  /** The name of the cluster that has written it. */
  cluster: string | null
  /** The first 8 digits of the ID of the cluster that has written the backup. */
  cluster_id: string
  /** Whether that is this cluster. */
  own: boolean
  /** The number of volumes that were captured with it under the same name; null if it was alone. */
  group_size: number | null
  /** Whether its file systems are known to have been frozen. */
  frozen: boolean
  /** The IDs that its volume and its snapshot had in that cluster; null for a backup of release 1.0. */
  volume_id: number | null
  snapshot_id: number | null
  /** The same for a volume and for those that were restored from it. */
  lineage: string | null
  /** The present name of its volume, or of one that was restored from its backups. */
  owner: string | null
  /** The project that its volume was in. */
  project: string | null
  /** The backup of the image on which that of a clone builds. */
  builds_on: string | null
  pinned: boolean
  /**
   * Whether the retention no longer keeps the backup. It is then stored only because later ones
   * build on it, or until its lock ends.
   */
  expired: boolean
  locked_until: string | null
  /** Every object that it needs has passed a verification at this time or later. */
  verified_at: string | null
  /** When a test restore last gave the right content. */
  tested_at: string | null
}

/** The backups of one instant to take. `limit` is in bytes per second, for all volumes together. */
export interface NewGroup {
  volumes: string[]
  target: string
  full: boolean
  limit: number | null
  freeze: boolean
}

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
  with_settings?: boolean
  dry_run?: boolean
}

/** What `Backups.cancel` has ended. */
type Cancelled = { cancelled: 'restore' | 'restore_in_place' | 'notice' | 'backup' }

/** The backup service. Its methods throw `not_found` for an unknown volume, target or backup. */
export class Backups {
  readonly #context: SiteContext
  readonly #targets: Targets
  readonly #verifier: Verifier
  readonly #tests: TestRestores

  constructor(context: SiteContext, targets: Targets, verifier: Verifier, tests: TestRestores) {
    this.#context = context
    this.#targets = targets
    this.#verifier = verifier
    this.#tests = tests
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
  ): Promise<BackupJobView> {
    const { id } = findVolume(await this.#context.cluster.state(), volume)
    const { last } = await this.#viewOf(id, target)
    await this.createGroup({ volumes: [volume], target, full, limit, freeze: false })
    return { ...(await this.#viewOf(id, target)), last }
  }

  /**
   * Takes one snapshot of each volume at the same instant, which queues their backups, and returns the name
   * that they share. A job that is failing tries again at once. It throws like `Snapshots.create`.
   */
  async createGroup(
    { volumes: names, target, full, limit, freeze }: NewGroup,
    signal?: AbortSignal,
  ): Promise<{ snapshot: string }> {
    const { cluster } = this.#context
    const check = (state: ClusterState) => {
      const volumes = names.map(name => findVolume(state, name))
      refuseUnfit(findTarget(state, target), null)
      refuseReserved(state, volumes)
      return volumes
    }
    const state = await cluster.state()
    const volumes = check(state)
    const jobs = state.sites.backups.filter(
      job => job.target === target && volumes.some(one => one.id === job.volume),
    )
    const request = { target, is_full: full, limit, freeze, isManual: true }
    const snapshot = await cluster.provided(check, () =>
      queueBackups(this.#context, volumes, request, signal),
    )
    const retry = { step: 'report', status: { progress: null, error: null } } as const
    const retries = jobs.filter(job => job.status.error).map(job => backupStep(job, retry))
    // The backups are queued, and a job also retries by itself.
    await cluster.change(retries).catch(() => undefined)
    return { snapshot }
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

  /** Returns why a retention would keep each of this cluster's backups of a volume, or null if not. */
  async previewRetention(
    volume: string,
    target: string,
    retention: Retention,
  ): Promise<{ name: string; kept_as: KeepReason | null }[]> {
    const archive = await this.#targets.open(target)
    const state = await this.#context.cluster.state()
    const { own } = await writtenBackups(state, archive, checkName('volume', volume))
    const kept = unexpiredBackups(own, [rulesOf(retention)])
    return own
      .filter(one => !one.isVoid)
      .map(one => ({ name: fullName(target, one), kept_as: kept.get(one) ?? null }))
  }

  /**
   * Pins a backup and the others of its group, or removes their pins, and returns their names.
   * Idempotent.
   */
  async pin(
    selector: BackupSelector,
    isPinned: boolean,
  ): Promise<{ name: string; group: string[] }> {
    const { archive, id } = await this.#find(selector)
    const others = await archive.othersInGroup(id)
    const pins = new Pins(this.#context.cluster, archive)
    for (const one of [id, ...others]) await pins.set(one, isPinned)
    const nameOf = (one: BackupId) => fullName(selector.target, one)
    return { name: nameOf(id), group: others.map(nameOf) }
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
        const joint = jointRestores(state, restore)
        requireRestoresIn(scope, state, joint)
        const kind = restore.in_place ? 'restore_in_place' : 'restore'
        return {
          writes: joint.map(one => restoreStep(one.volume, { step: 'cancel' })),
          reply: () => ({ cancelled: restore.is_done ? 'notice' : kind }),
        }
      }
      const own = backupJobs(state).filter(
        one =>
          one.volume === id && (target ?? one.target) === one.target && scope(name, one.target),
      )
      const jobs = own.filter(one => one.current || one.request)
      const queued = own
        .flatMap(job => queuedSnapshots(state, job))
        .filter(one => one.state === 'sealed')
      if (jobs.length + queued.length === 0)
        throw new ShoalError('not_found', `no backup or restore of ${name} is running`, {
          next: 'shoal backup status',
        })
      const snapshots = queued.map((one): [number, number] => [id, one.id])
      const writes = [
        ...(snapshots.length > 0 ? [{ type: 'delete_snapshots', snapshots } as const] : []),
        ...jobs.map(job => backupStep(job, { step: 'cancel' })),
      ]
      return { writes, reply: () => ({ cancelled: 'backup' }) }
    })
  }

  /**
   * Lists the backups in a target, by volume and oldest first. Those of one volume include its former
   * names. With a `prefix`, it lists those that a token with that prefix may read.
   */
  async list(
    target: string,
    volume: string | null,
    prefix: string | null = null,
  ): Promise<BackupView[]> {
    const archive = await this.#targets.open(target)
    const state = await this.#context.cluster.state()
    const ownTag = clusterTag(state.cluster_id)
    const catalog = await knownCatalog(state, archive, volume && checkName('volume', volume))
    const former = volume === null ? [] : await this.#formerOf(archive, volume)
    const present = [...former, ...catalog].filter(one => !one.isVoid)
    const all = await withGroupStates(state, archive, present)
    if (former.length > 0) all.sort(byPosition)
    // The advice for damage begins with this list, which also works without a leader.
    await new DamageLog(this.#context.cluster, archive).forgetDeleted(all).catch(() => undefined)
    // Without a backup, a verification consists of this list.
    if (all.length === 0)
      await new FindingLog(this.#context.cluster, target)
        .recheck(archive, null)
        .catch(() => undefined)
    const lockEnds = await archive.lockEnds(all)
    const expired = expiredBackups(all)
    const owners = new Owners(state)
    const readable = new Set(owners.readableWith(prefix, all))
    return all.flatMap((entry, at) => {
      if (!readable.has(entry)) return []
      const { manifest, doubt, isIntact, isPinned, verifiedMs, restoredMs } = entry
      const owner = owners.volumeOf(entry)?.name ?? null
      // The token of a project knows a volume that was renamed into it only by its present name.
      const isForeign = !entry.volume.startsWith(prefix ?? '')
      const image = manifest?.image
      const isImageVisible = image?.volume.startsWith(prefix ?? '')
      const id = { ...idOf(entry), ...(isForeign && { volume: owner! }) }
      return {
        name: fullName(target, id),
        target,
        ...id,
        state: doubt ? 'unconfirmed' : isIntact ? 'ok' : 'damaged',
        signed: entry.isSigned,
        taken_at: manifest?.taken_at ?? null,
        size: manifest?.size ?? null,
        stored: manifest?.stored_bytes ?? null,
        identity: manifest?.identity ?? null,
        cluster: manifest?.cluster ?? null,
        cluster_id: writerOf(id.chain),
        own: id.chain.includes(ownTag),
        group_size: manifest?.group_size ?? null,
        frozen: manifest?.frozen === true,
        volume_id: manifest?.volume_id ?? null,
        snapshot_id: manifest?.snapshot_id ?? null,
        lineage: entry.lineage,
        owner: owner?.startsWith(prefix ?? '') ? owner : null,
        project: (!isForeign && manifest?.project?.name) || null,
        builds_on: image
          ? fullName(target, isImageVisible ? image : { ...image, volume: '*' })
          : null,
        pinned: isPinned,
        expired: expired.has(entry),
        locked_until: isoTime(lockEnds[at]!),
        verified_at: isoTime(verifiedMs),
        tested_at: isoTime(restoredMs),
      }
    })
  }

  /**
   * Reads and checks every object of one backup, after those of the `earlier` backups of its volume. Damage
   * makes the next backup start a new chain.
   */
  async verify(
    { earlier = [], ...selector }: BackupSelector & { earlier?: string[] },
    signal: AbortSignal,
  ): Promise<VerifyView & { earlier: VerifyView[] }> {
    const { archive, all, id } = await this.#find(selector)
    const others = earlier.map(snapshot => select({ ...selector, snapshot }, all))
    const views = await this.#verifier.verify(archive, [...others, id].map(idOf), signal)
    return { ...views.at(-1)!, earlier: views.slice(0, -1) }
  }

  /** Starts a test restore of the newest backup of one of this cluster's volumes; see `TestRestores`. */
  async testRestore(volume: string, target: string, signal: AbortSignal) {
    const { cluster } = this.#context
    const { id } = findVolume(await cluster.state(), volume)
    const started_at = new Date(await cluster.nowMs()).toISOString()
    return { ...(await this.#tests.start(target, id, signal)), started_at }
  }

  /**
   * Deletes a backup with those that build on it, or all of a volume under any of its names. Returns
   * their names, and those of the volumes that they belong to.
   * @throws ShoalError `busy` while one of the volume's backups is being written or restored;
   *   `conflict` for all backups of a name that several clusters have used; `refused` if one is pinned
   *   or locked, or the backups of a clone build on it.
   */
  async delete(
    selector: BackupSelector,
    isDryRun: boolean,
  ): Promise<{ deleted: string[]; owners: string[] }> {
    const { target, volume, snapshot } = selector
    const archive = await this.#targets.open(target)
    const { cluster } = this.#context
    const catalog = await knownCatalog(await cluster.state(), archive, checkName('volume', volume))
    const all = catalog.filter(one => !one.isVoid)
    if (snapshot === null && hasSeveralWriters(all)) {
      throw new ShoalError('conflict', `${target} has backups of ${volume} from several clusters`, {
        next: `find the unwanted full backups with "shoal backup list ${target}/${volume}", and delete each with its chain: shoal backup delete ${target}/${volume}@SNAPSHOT`,
      })
    }
    if (snapshot === null) refuseOfRenamed(await cluster.state(), selector, all)
    const log = new DamageLog(cluster, archive)
    const findings = new FindingLog(cluster, target)
    await log.forgetDeleted()
    const isPresent = all.some(one => one.snapshot === snapshot)
    const lost = isPresent ? [] : await findings.acceptLosses(archive, selector, isDryRun)
    if (lost.length > 0) return { deleted: lost, owners: [] }
    const former =
      snapshot === null
        ? await backupsBeforeRenames(await cluster.state(), archive, volume, all)
        : []
    all.unshift(...former.filter(one => !one.isVoid))
    const names = new Set([...former.map(one => one.volume), volume])
    const chains = (await archive.chains(volume, catalog)).map(chain => ({ volume, chain }))
    const fulls = new Map(
      [...former, ...chains].map(({ volume, chain }) => [
        `${volume}/${chain}`,
        { volume, chain, sequence: 0 },
      ]),
    )
    // The former names come first, so that repeating an interrupted deletion finds them again.
    const starts =
      snapshot === null && fulls.size > 0 ? [...fulls.values()] : [select(selector, all)]
    for (const name of names) refuseInUse(await cluster.state(), { ...selector, volume: name })
    for (const start of starts) refuseExported(await cluster.state(), target, start)
    for (const start of starts) await refuseKept(archive, start, all)
    for (const start of starts)
      if (all.some(one => isFrom(one, start) && one.equals?.length))
        await new ImageClaims(cluster, archive).refuseIfNeeded(start)
    const deleted = all.filter(id => starts.some(one => isFrom(id, one)))
    if (!isDryRun) {
      await this.#replaceNewest(target, deleted)
      for (const start of starts) {
        const isAfterLoss = await log.followsRecordedLoss(start, all)
        await new FormerChains(cluster, archive).deleteFrom(start)
        if (isAfterLoss) await archive.acceptLoss(start)
      }
      await invalidateUsage(cluster, target)
    }
    await log.forgetDeleted()
    if (!isDryRun) for (const name of names) await findings.recheck(archive, name)
    const owners = new Owners(await cluster.state())
    return {
      deleted: deleted.map(id => fullName(target, id)),
      owners: [...new Set(deleted.flatMap(one => owners.volumeOf(one)?.name ?? []))],
    }
  }

  /**
   * Makes each job with a schedule forget its last backup if that is among the `deleted` ones, so
   * that it takes another at once.
   */
  async #replaceNewest(target: string, deleted: readonly Entry[]): Promise<void> {
    const { cluster } = this.#context
    const state = await cluster.state()
    const identities = new Set(deleted.map(one => one.manifest?.identity ?? ''))
    for (const job of state.sites.backups) {
      const isLast = job.target === target && job.base && identities.has(job.base.identity)
      const isScheduled = isLast && schedulesIn(state)(job).length > 0
      if (!isScheduled || !isActive(volumeById(state, job.volume))) continue
      await cluster.change(backupStep(job, { step: 'release' }))
      // A group is captured again as a whole.
      for (const { name, group } of backupSchedulesIn(state)(job))
        if (group) await cluster.change(scheduleProgress.edit(name, () => undefined))
    }
  }

  /**
   * Starts a restore. Its volume, whether new or existing, cannot be used until that is complete.
   * @throws ShoalError `exists`; `would_lose_data` if objects are missing or a test restore has found wrong
   *   content, unless damage is to be skipped; `no_space`;
   *   `conflict` if no backup is named, and the newest may be that of an unrelated volume;
   *   `refused` if the volume is to be encrypted, and the cluster has no key; the errors of `planInPlace`.
   */
  async restore(wanted: NewRestore): Promise<RestoreView> {
    const { target, skip_damaged } = wanted
    const state = await this.#context.cluster.state()
    const isInPlace = checkDestination(state, wanted)
    const { archive, id, warning } = await this.choose(wanted)
    if (wanted.rollback && wanted.snapshot === null && wanted.name === wanted.volume)
      refuseOfRenamed(state, wanted, [id])
    const chain = await archive.chain(id)
    await new DamageLog(this.#context.cluster, archive).addGaps(id, chain)
    if (!chain.isComplete && (!skip_damaged || chain.size === 0))
      throw damagedError(fullName(target, id), describeDamage(chain))
    if (!skip_damaged) await refuseWrongContent(archive, id, chain)
    const source = { target, ...idOf(id), skips_damage: skip_damaged }
    const destination = await (isInPlace
      ? this.#restoreInPlace(wanted, source, chain)
      : this.#restoreAsNew(wanted, source, chain))
    const idle = { missing: [], peer: null, progress: null, error: null }
    const backup = fullName(target, id)
    return { ...destination, backup, state: 'running', ...idle, ...(warning && { warning }) }
  }

  /**
   * Finds the backup to read, with what the operator should know about that choice.
   * @throws ShoalError `conflict` if no backup is named, and the newest may be that of an unrelated volume.
   */
  async choose(
    selector: BackupSelector,
  ): Promise<{ archive: Archive; id: Entry; warning: string | undefined }> {
    const { cluster_id } = await this.#context.cluster.state()
    const { archive, all, id } = await this.#find(selector)
    if (selector.snapshot === null) refuseUncertainNewest(selector, all, cluster_id)
    return { archive, id, warning: warningAbout(selector, all, id, archive.objects.signer.hasKey) }
  }

  async #restoreAsNew(
    { name, policy, encrypt, with_settings, dry_run }: NewRestore,
    source: RestoreSource,
    chain: Chain,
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
    // Without compression, the volume may not fit where the original did.
    const essential: SavedSettings = saved.compressed ? { compressed: true } : {}
    const settings = with_settings ? saved : essential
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
      await refuseOversized(
        this.#context,
        { ...chain, links },
        { name, policy: chosen.name, isCompressed },
      )
      if (dry_run) return
      await this.#startRestore({ type: 'start_restore', volume, source, origin }, settings).catch(
        thrown => {
          throw with_settings ? withSettingsAdvice(toShoalError(thrown)) : thrown
        },
      )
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
    { name, encrypt, dry_run }: NewRestore,
    source: RestoreSource,
    chain: Chain,
  ): Promise<RestoreDestination> {
    const { cluster } = this.#context
    const needsKey = wasEncrypted(chain) && encrypt !== false
    const content = { size: chain.size, block_size: blockSizeOf(chain), needsKey }
    const now = { nowMs: await cluster.nowMs(), random: systemRandom }
    const state = await cluster.state()
    const { volume, in_place } = planInPlace(state, name, content, now)
    const policy = policyName(state, volume.policy)
    // A thick volume writes into its reservation, which the cluster checks with the first snapshot.
    if (!volume.is_thick)
      await refuseOversized(this.#context, chain, {
        name,
        policy,
        isCompressed: volume.is_compressed,
      })
    if (!dry_run)
      await cluster.change(current => {
        planInPlace(current, name, content, now)
        return { type: 'start_restore_in_place', volume: volume.id, source, in_place }
      })
    return destinationOf(volume.name, in_place)
  }

  /**
   * Creates the volume of a restore with its saved settings, and starts the job. A restore that
   * cannot get its settings leaves no volume, so that the command can be repeated.
   */
  async #startRestore(command: CommandOf<'start_restore'>, saved: SavedSettings): Promise<void> {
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
        completion: id => labelAndScheduleCommands(state, saved, id, restored),
      }
    }
    await createVolumes(cluster, decide, id => cluster.change(restoreStep(id, { step: 'cancel' })))
  }

  async #find(selector: BackupSelector): Promise<{ archive: Archive; all: Entry[]; id: Entry }> {
    const archive = await this.#targets.open(selector.target)
    const owners = new Owners(await this.#context.cluster.state())
    const readable = (all: Entry[]) =>
      owners.readableWith(selector.prefix ?? null, takenBy(selector.at_ms, all))
    const named = readable(await archive.catalog(checkName('volume', selector.volume)))
    const isMeant = (one: Entry) =>
      !one.isVoid && (selector.snapshot ?? one.snapshot) === one.snapshot
    const isSettled = selector.snapshot !== null && named.some(isMeant)
    const former = isSettled ? [] : readable(await this.#formerOf(archive, selector.volume))
    const all = named.some(isMeant) && !continuesIn(named, former) ? named : former
    return { archive, all, id: select(selector, all) }
  }

  async #formerOf(archive: Archive, name: string): Promise<Entry[]> {
    const state = await this.#context.cluster.state()
    const volume = volumeNamed(state, name)
    return volume ? backupsTakenOf(state, archive, volume) : []
  }

  async #viewOf(volume: number, target: string): Promise<BackupJobView> {
    const { cluster } = this.#context
    const state = await cluster.state()
    const job = state.sites.backups.find(one => one.volume === volume && one.target === target)
    return backupJobViews(state, [job ?? idleJob(volume, target)], await cluster.nowMs())[0]!
  }
}

function refuseReserved(state: ClusterState, volumes: readonly VolumeRecord[]): void {
  const reserved = reservedVolumes(state)
  const name = volumes.find(one => reserved.has(one.id))?.name
  if (name === undefined) return
  throw new ShoalError('busy', `${name} is being restored, or is the secondary of a mirror`, {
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

function rulesOf({ every_ms, keep_ms, tiers = [], keep_min }: Retention): RetentionRules {
  return {
    every_ms,
    keep_ms,
    tiers: tiers.length > 0 ? tiers.map(one => [one.period_ms, one.count]) : null,
    keep_min: keep_min ?? null,
  }
}
