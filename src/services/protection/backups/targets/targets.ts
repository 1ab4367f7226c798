// Manages the buckets and directories that store backups, and opens them.

import { mkdir } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import type { Clock } from '../../../../common/clock.ts'
import { ShoalError } from '../../../../common/errors.ts'
import { checkName } from '../../../../common/names.ts'
import type { BackupPlace, BackupTargetRecord, ClusterState } from '../../../../data/state.ts'
import { lockInForceMs } from '../../../../state/schedules/obligations.ts'
import { urlOf } from '../../../../state/sites.ts'
import { type Bucket, DirectoryBucket } from '../../../buckets/bucket.ts'
import { accessOf, credentialsOf, isSamePlace, parsePlace } from '../../../buckets/places.ts'
import type { S3Bucket } from '../../../buckets/s3/s3.ts'
import type { SiteContext } from '../../jobs/job.ts'
import { Archive } from '../format/archive.ts'
import { ManifestCache } from '../format/manifest-cache.ts'
import { CurrentBucket, LockedBucket, PastBucket } from '../format/versions.ts'
import { FindingLog } from '../history/findings.ts'
import { parseAgeKey } from './age-key.ts'
import { MountedDirectory, refuseEmptyMountPoint } from './mounted-directory.ts'
import { planConsequences } from './target-changes.ts'
import {
  checkContent,
  type NewTarget,
  parseVersioning,
  refuseTakenPlace,
  refuseUnfit,
  refuseUnfitReplacement,
} from './target-checks.ts'
import {
  findTarget,
  findUnencrypted,
  recordWrites,
  type TargetView,
  targetView,
} from './target-records.ts'
import { type KeyCopies, TargetSecretStore, type TargetSecrets } from './target-secrets.ts'
import {
  checkKeyChoice,
  encryptedFolder,
  type KeyChoice,
  markDeclined,
} from './unencrypted-targets.ts'

/** The target service. */
export class Targets {
  readonly secrets: TargetSecretStore
  readonly #context: SiteContext
  /** The bucket and the manifests of each target that has been opened. They are replaced with the target. */
  readonly #buckets = new Map<string, { version: string; bucket: Bucket; cache: ManifestCache }>()

  constructor(context: SiteContext) {
    this.#context = context
    this.secrets = new TargetSecretStore(context)
  }

  /**
   * Checks the access and the key, marks an unused place as a target, and stores the record. The
   * replaced target, if any, stays under the name `keptAs`.
   * @throws ShoalError `exists`; `usage`; `refused` for wrong credentials or a wrong key; `not_found`;
   *   `would_lose_data` if the replaced target has another key, unless `forget_key` is set.
   */
  async add(wanted: NewTarget, keptAs?: string): Promise<TargetView> {
    const { cluster } = this.#context
    const name = checkName('target', wanted.name)
    const place = parsePlace(wanted)
    const state = await cluster.state()
    const replaced = state.sites.targets.find(one => one.name === name)
    const versioning = parseVersioning(state, place, wanted, replaced)
    refuseTakenPlace(state, wanted, place, versioning.as_of_ms)
    const own = {
      s3: credentialsOf(place, wanted),
      key: wanted.key === null ? null : parseAgeKey(wanted.key).toString('hex'),
    }
    checkKeyChoice(wanted, replaced)
    const check = async (now: ClusterState) => {
      refuseTakenPlace(now, wanted, place, versioning.as_of_ms)
      if (!wanted.forget_key) await this.#refuseLosingKey(now, name, place, own.key)
    }
    await check(state)
    const target = { name, place, is_encrypted: own.key !== null, sealed: '', ...versioning }
    if (replaced) refuseUnfitReplacement(state, replaced, target)
    const bucket = viewOf(await connect(place, own), target, this.#context.clock)
    if (bucket instanceof LockedBucket) await bucket.prove()
    if (replaced && isSamePlace(replaced.place, place) && place.type === 'directory') {
      const ownDir = dirname(this.#context.socketPath)
      await refuseEmptyMountPoint(new DirectoryBucket(place.path), place.path, ownDir)
    }
    const archive = new Archive(name, bucket, keyOf(own))
    await checkContent(archive, wanted)
    const consequences = await planConsequences(state, archive, target)
    const save = (sealed: string, copies: KeyCopies | undefined) =>
      cluster.change(now => [
        ...recordWrites(now, { ...target, sealed }, copies, wanted, keptAs),
        ...consequences(now),
      ])
    await cluster.provided(check, () => this.secrets.store(own, save))
    return targetView(await cluster.state(), target)
  }

  /** Refuses to move the target `name` to `place` with another key. In its own place, only its key fits. */
  async #refuseLosingKey(
    state: ClusterState,
    name: string,
    place: BackupPlace,
    key: string | null,
  ): Promise<void> {
    const old = state.sites.targets.find(one => one.name === name)
    if (!old?.is_encrypted || isSamePlace(old.place, place)) return
    // If this peer cannot open the secrets, another one may still have them.
    const stored = await this.secrets.open(state, old).catch(() => null)
    if (stored?.key === key) return
    throw new ShoalError('would_lose_data', `backup target ${name} would lose its key`, {
      why: `the backups in ${urlOf(old.place)} cannot be restored without it`,
      next: 'use the same key or another name; or make sure that you have a copy, and choose to forget the key',
      data: { invalid_field: 'forget_key' },
    })
  }

  /**
   * Gives a key to a target that has none, or records that the operator declines one. `earlier` names the
   * target that has the backups from before the key.
   * @throws ShoalError `refused` if it has a key; the errors of `add`.
   */
  async setKey(name: string, choice: KeyChoice): Promise<TargetView & { earlier: string | null }> {
    const { cluster } = this.#context
    checkKeyChoice(choice)
    const state = await cluster.state()
    const target = findUnencrypted(state, name)
    if (choice.key === null) {
      await cluster.change(now => [markDeclined(now, findUnencrypted(now, name).name, true)])
      return { ...targetView(state, target), earlier: null }
    }
    parseAgeKey(choice.key)
    refuseUnfit(target, null)
    const earlier = checkName('target', `${name.slice(0, 48)}-unencrypted`)
    // Opening it proves that a directory is mounted.
    await this.open(name)
    const { place } = target
    if (place.type === 'directory')
      await mkdir(join(place.path, encryptedFolder), { recursive: true, mode: 0o700 })
    const { s3 } = await this.secrets.open(state, target)
    const url = `${urlOf(place)}/${encryptedFolder}`
    const wanted = { ...accessOf(place, s3), name, url, key: choice.key, replace: true }
    return { ...(await this.add(wanted, earlier)), earlier }
  }

  async list(): Promise<TargetView[]> {
    const state = await this.#context.cluster.state()
    return state.sites.targets.map(one => targetView(state, one))
  }

  /** Forgets a target, and leaves its objects. @throws ShoalError `not_found`; `busy`. */
  async remove(name: string): Promise<void> {
    await this.#context.cluster.change(state => {
      findTarget(state, name)
      return { type: 'remove_backup_target', name }
    })
    this.#buckets.delete(name)
  }

  /**
   * Opens the target of this name, and checks its marker.
   * @throws ShoalError `not_found`; the errors of `Marker.check`.
   */
  async open(name: string): Promise<Archive> {
    const state = await this.#context.cluster.state()
    const record = findTarget(state, name)
    const target = { ...record, lock_ms: lockInForceMs(state, record) }
    const { place, sealed } = target
    const version = `${target.lock_ms} ${sealed}`
    const own = await this.secrets.open(state, record)
    if (this.#buckets.get(name)?.version !== version) {
      const view = viewOf(await connect(place, own), target, this.#context.clock)
      const bucket = view instanceof DirectoryBucket ? new MountedDirectory(name, view) : view
      this.#buckets.set(name, { version, bucket, cache: new ManifestCache() })
    }
    const findings = new FindingLog(this.#context.cluster, name)
    const { bucket, cache } = this.#buckets.get(name)!
    const archive = new Archive(name, bucket, keyOf(own), findings, cache)
    // An empty directory is probably not mounted, whereas an empty bucket has only lost its objects.
    await archive.marker.check(place.type === 's3')
    return archive
  }
}

async function connect(place: BackupPlace, { s3 }: TargetSecrets): Promise<Bucket> {
  if (place.type === 'directory') return new DirectoryBucket(place.path)
  return new (await import('../../../buckets/s3/s3.ts')).S3Bucket(place, s3!)
}

/**
 * Wraps a bucket so that it shows a past time or locks new objects, if the target's record asks for
 * that. Only an S3 target can.
 */
function viewOf(bucket: Bucket, { lock_ms, as_of_ms }: BackupTargetRecord, clock: Clock): Bucket {
  if (typeof as_of_ms === 'number') return new PastBucket(bucket as S3Bucket, as_of_ms)
  if (lock_ms) return new LockedBucket(bucket as S3Bucket, lock_ms, clock)
  return bucket instanceof DirectoryBucket ? bucket : new CurrentBucket(bucket as S3Bucket)
}

function keyOf({ key }: TargetSecrets): Buffer | null {
  return key === null ? null : Buffer.from(key, 'hex')
}
