// The operator's commands for the backups that a target has (docs/operating/backups.md): listing, pinning,
// verifying and deleting them, and finding the one that a request means.

import { ShoalError } from '../../../common/errors.ts'
import { checkName } from '../../../common/names.ts'
import { volumeNamed } from '../../../data/state-delta.ts'
import { newTaskId, startTask } from '../../../state/documents/tasks.ts'
import { findVolume } from '../../../state/lookups.ts'
import type { SiteContext } from '../jobs/job.ts'
import type { Archive } from './format/archive.ts'
import type { Entry } from './format/catalog.ts'
import {
  type BackupId,
  clusterTag,
  fullName,
  hasSeveralWriters,
  idOf,
  isFrom,
  writerOf,
} from './format/layout.ts'
import { DamageLog } from './history/damage.ts'
import { deletionPlan, refuseExported, refuseInUse, refuseKept } from './history/deletion-guards.ts'
import { FindingLog } from './history/findings.ts'
import { withGroupStates } from './history/groups.ts'
import {
  backupsBeforeRenames,
  backupsTakenOf,
  FormerChains,
  writtenBackups,
} from './history/history.ts'
import { ImageClaims } from './history/image-claims.ts'
import { NewestBackups } from './history/missing.ts'
import { Owners, refuseOfRenamed } from './history/owners.ts'
import { knownCatalog, Pins } from './history/pins.ts'
import {
  byPosition,
  expiredBackups,
  type KeepReason,
  unexpiredBackups,
} from './history/retention.ts'
import {
  type BackupSelector,
  continuesIn,
  refuseUncertainNewest,
  select,
  takenBy,
  warningAbout,
} from './history/selection.ts'
import { invalidateUsage } from './history/usage.ts'
import { isoTime, type Retention, rulesOf } from './job-views.ts'
import { testRestoreTask } from './restoring/test-restore-task.ts'
import type { TestRestores } from './restoring/test-restores.ts'
import type { Targets } from './targets/targets.ts'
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
  /** The bytes of its data before compression. Release 1.0 did not record them. */
  data: number | null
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

/** The service for stored backups. Its methods throw `not_found` for an unknown target or backup. */
export class StoredBackups {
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
        data: manifest?.data_bytes ?? null,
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

  /**
   * Reads and checks every object of one backup, after those of the `earlier` backups of its volume. Damage
   * makes the next backup start a new chain.
   */
  async verify(
    { earlier = [], ...selector }: BackupSelector & { earlier?: string[] },
    prefix: string | null,
    signal: AbortSignal,
  ): Promise<VerifyView & { earlier: VerifyView[]; task?: string }> {
    const { archive, all, id } = await this.#find(selector)
    const others: Entry[] = []
    for (const snapshot of earlier) {
      const one = { ...selector, snapshot }
      // An earlier chain may be stored under a former name of the volume.
      const isListed = all.some(entry => entry.snapshot === snapshot)
      others.push(isListed ? select(one, all) : (await this.#find(one)).id)
    }
    const ids = [...others, id].map(idOf)
    const { task, views } = await this.#verifier.verify(archive, ids, prefix, signal)
    return { ...views.at(-1)!, earlier: views.slice(0, -1), ...(task && { task }) }
  }

  /** Starts a test restore of the newest backup of one of this cluster's volumes; see `TestRestores`. */
  async testRestore(volume: string, target: string, prefix: string | null, signal: AbortSignal) {
    const { cluster } = this.#context
    const { id } = findVolume(await cluster.state(), volume)
    const since_ms = await cluster.nowMs()
    const task = newTaskId(`test-restore-${volume}@${target}`)
    const started = await this.#tests.start(
      target,
      id,
      signal,
      (state, { backup, volume: scratch }) => [
        startTask(state, {
          id: task,
          kind: testRestoreTask,
          title: `the test restore of ${backup}`,
          data: { target, volume, backup, scratch, since_ms },
          peer: this.#context.selfId()!,
          destinations: [],
          prefix,
        }),
      ],
    )
    return { ...started, started_at: new Date(since_ms).toISOString(), task }
  }

  /**
   * Deletes a backup with those that build on it, or all of a volume under any of its names. Returns
   * their names, those of the volumes that they belong to, and a digest for `accept`.
   * @throws ShoalError `busy` while one of the volume's backups is being written or restored;
   *   `conflict` for all backups of a name that several clusters have used, or if the backups
   *   differ from those of `accept`; `refused` if one is pinned or locked, or the backups of a clone
   *   build on it.
   */
  async delete(
    selector: BackupSelector & { accept?: string | undefined },
    isDryRun: boolean,
  ): Promise<{ deleted: string[]; owners: string[]; plan: string }> {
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
    if (lost.length > 0) return { deleted: lost, owners: [], plan: deletionPlan([]) }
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
    const plan = deletionPlan(deleted, selector.accept)
    if (!isDryRun) {
      const identities = new Set(deleted.map(one => one.manifest?.identity))
      await new NewestBackups(cluster, archive).forget(identities)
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
      plan,
    }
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
}
