// Manages the buckets and directories that store backups, and opens them.

import { mkdir } from 'node:fs/promises'
import { isIP } from 'node:net'
import { dirname, join, normalize } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import type { Static } from 'typebox'
import { type Clock, systemClock } from '../../../../common/clock.ts'
import { formatInterval } from '../../../../common/duration.ts'
import { ShoalError } from '../../../../common/errors.ts'
import { checkName } from '../../../../common/names.ts'
import type { Command } from '../../../../data/command.ts'
import {
  type BackupPlace,
  type BackupTargetRecord,
  type ClusterState,
  isEncrypted,
} from '../../../../data/state.ts'
import { backupJobs, hasWork } from '../../../../state/backup-queue.ts'
import { upkeeps } from '../../../../state/documents/backup-records.ts'
import { lockInForceMs } from '../../../../state/schedules/obligations.ts'
import { allSchedules } from '../../../../state/schedules/records.ts'
import { endpointOf, urlOf, volumeById } from '../../../../state/sites.ts'
import { checkCertificates } from '../../../credentials/certificates.ts'
import { refuseLongLock } from '../../../volume/snapshots/guards.ts'
import type { SiteContext } from '../../jobs/job.ts'
import { Archive } from '../format/archive.ts'
import { type Bucket, DirectoryBucket } from '../format/bucket.ts'
import { ManifestCache } from '../format/manifest-cache.ts'
import { FindingLog } from '../history/findings.ts'
import type { S3Access, S3Bucket } from '../s3/s3.ts'
import { CurrentBucket, LockedBucket, PastBucket, pastError } from '../s3/versions.ts'
import { parseAgeKey } from './age-key.ts'
import { startDefaultVerification } from './default-verification.ts'
import { MountedDirectory, refuseEmptyMountPoint } from './mounted-directory.ts'
import type { TargetSchema } from './schemas.ts'
import { planConsequences } from './target-changes.ts'
import {
  copiesOf,
  type KeyCopies,
  storeCopies,
  TargetSecretStore,
  type TargetSecrets,
} from './target-secrets.ts'
import {
  checkKeyChoice,
  encryptedFolder,
  type KeyChoice,
  markDeclined,
} from './unencrypted-targets.ts'

/** A client that names the present time may have a clock that is this far ahead. */
const clockSkewMs = 60_000

/** A target without its secrets. */
export type TargetView = Static<typeof TargetSchema>

/** A target to add. */
export interface NewTarget extends KeyChoice {
  name: string
  url: string
  endpoint: string | null
  region: string | null
  ca: string | null
  access_key_id: string | null
  secret_access_key: string | null
  replace: boolean
  /** Allows a replacement that discards the key of the earlier backups. */
  forget_key?: boolean
  /** Whether each voter uses the credentials that its daemon finds, instead of stored ones. */
  peer_credentials?: boolean
  proxy?: string
  virtual_hosted?: boolean
  /**
   * Makes the backups immutable for this time after each backup that still keeps them. By default, a bucket
   * keeps the time of the target that it replaces.
   */
  lock_ms?: number | null
  /** Makes the target a read-only view of its bucket at this time, in RFC 3339 format. */
  as_of?: string
}

/** The address of a bucket or a directory, and the means to reach it. */
export type NewPlace = Omit<
  NewTarget,
  'name' | keyof KeyChoice | 'replace' | 'forget_key' | 'lock_ms' | 'as_of'
>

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

/**
 * Returns the writes that store a target. A new one gets the default verification, unless it shows
 * a past time.
 */
function recordWrites(
  state: ClusterState,
  target: BackupTargetRecord,
  copies: KeyCopies | undefined,
  { encrypt }: KeyChoice,
  keptAs?: string,
): Command[] {
  const { name, as_of_ms } = target
  const isNew = state.sites.targets.every(one => one.name !== name)
  const verification = isNew && as_of_ms === null ? startDefaultVerification(state, name) : []
  const isChosen = isNew || target.is_encrypted || encrypt === false
  const choice = isChosen ? [markDeclined(state, name, encrypt === false)] : []
  const kept = keptAs === undefined ? [] : keepAs(state, name, keptAs)
  return [
    { type: 'set_backup_target', target },
    storeCopies(state, name, copies),
    ...verification,
    ...rewindVerification(state, target),
    ...choice,
    ...kept,
  ]
}

/** Returns the commands that restart a verification under way, if its target gets another place. */
function rewindVerification(state: ClusterState, { name, place }: BackupTargetRecord): Command[] {
  const isUnderWay = state.sites.verifications.some(one => one.target === name && one.position)
  if (!isUnderWay || isDeepStrictEqual(findTarget(state, name).place, place)) return []
  return [{ type: 'change_verification', target: name, change: { step: 'advance', position: '' } }]
}

/** @throws ShoalError `not_found`; `refused` if the target has a key. */
function findUnencrypted(state: ClusterState, name: string): BackupTargetRecord {
  const target = findTarget(state, name)
  if (!target.is_encrypted) return target
  throw new ShoalError('refused', `backup target ${name} already has a key`, {
    next: 'to change that, add it again with --replace and another prefix',
  })
}

/** Returns the commands that keep the unencrypted target `name` as `keptAs`, while it is replaced. */
function keepAs(state: ClusterState, name: string, keptAs: string): Command[] {
  // `Secrets.store` saves again after a rotation of the authority.
  if (findTarget(state, name).is_encrypted) return []
  if (state.sites.targets.some(one => one.name === keptAs)) {
    throw new ShoalError('exists', `backup target ${keptAs} already exists`, {
      next: `its name is needed for the earlier backups: shoal backup target remove ${keptAs}`,
    })
  }
  const target = { ...findTarget(state, name), name: keptAs }
  return [
    { type: 'set_backup_target', target },
    storeCopies(state, keptAs, copiesOf(state, name)),
    markDeclined(state, keptAs, true),
  ]
}

/** Returns the fields of a request that reach the server of `place` as its stored target does. */
function accessOf(place: BackupPlace, s3: S3Access | null): Omit<NewPlace, 'url'> {
  const server = place.type === 's3' ? place : { endpoint: null, region: null, ca: null }
  return {
    endpoint: server.endpoint,
    region: server.region,
    ca: server.ca,
    access_key_id: s3?.access_key_id ?? null,
    secret_access_key: s3?.secret_access_key ?? null,
    peer_credentials: !s3?.access_key_id,
    ...(s3?.proxy !== undefined && { proxy: s3.proxy }),
    virtual_hosted: s3?.is_virtual_hosted === true,
  }
}

function isSamePlace(a: BackupPlace, b: BackupPlace): boolean {
  return urlOf(a) === urlOf(b) && endpointOf(a) === endpointOf(b)
}

/** Refuses a name or a place that another target has, and the loss of a key. */
function refuseTakenPlace(
  state: ClusterState,
  wanted: NewTarget,
  place: BackupPlace,
  asOfMs: number | null,
): void {
  const { name } = wanted
  const { targets } = state.sites
  const replaced = targets.find(one => one.name === name)
  if (replaced && !wanted.replace) {
    throw new ShoalError('exists', `backup target ${name} already exists`, {
      next: 'to change its address or its credentials, repeat the command with --replace',
    })
  }
  const twin = targets.find(
    one => one.name !== name && (one.as_of_ms ?? null) === asOfMs && isSamePlace(one.place, place),
  )
  if (twin)
    throw new ShoalError('exists', `${wanted.url} is backup target ${twin.name}`, {
      next: 'use that one, or choose another prefix',
    })
  if (wanted.key === null) refuseDroppingKey(state, name)
}

/** Checks the key, marks an unused place as a target, and refuses a past time that shows no backup. */
async function checkContent(archive: Archive, { url, as_of }: NewTarget): Promise<void> {
  if (as_of === undefined) return archive.marker.check(true)
  if ((await archive.manifests.names('manifests/')).length > 0) {
    await archive.marker.check(true)
    if ((await archive.backups(null)).length > 0) return
  }
  throw new ShoalError('not_found', `${url} had no backups at ${as_of}`, {
    next: 'choose another time; only a bucket with versioning or object lock keeps deleted objects',
  })
}

/**
 * Checks that new backups can go to a target.
 * @throws ShoalError `refused` unless the target takes backups, at the interval `everyMs` if there
 * is one.
 */
export function refuseUnfit(
  { name, as_of_ms, lock_ms }: BackupTargetRecord,
  everyMs: number | null,
): void {
  if (typeof as_of_ms === 'number') throw pastError(as_of_ms)
  if (!lock_ms || everyMs === null || everyMs < lock_ms) return
  throw new ShoalError('refused', `the locks of ${name} would be shorter than the interval`, {
    why: `they last ${formatInterval(lock_ms)}, so they would end before a missing backup is reported`,
    next: 'use a shorter --every, or add the target again with --replace and a longer --immutable-for',
  })
}

/**
 * Refuses new settings of a target that do not suit its schedules. Those were accepted for the old
 * lock, and for a target that takes backups.
 */
function refuseUnfitReplacement(
  state: ClusterState,
  old: BackupTargetRecord,
  target: BackupTargetRecord,
): void {
  if ((old.lock_ms ?? null) === target.lock_ms && target.as_of_ms === null) return
  const schedules = allSchedules(state).filter(one => one.target === old.name)
  for (const { every_ms } of schedules) refuseUnfit(target, every_ms)
}

/**
 * Refuses to remove the key of a target that gets backups of encrypted volumes. Those jobs were
 * accepted without `--decrypt` because the target has a key.
 */
function refuseDroppingKey(state: ClusterState, name: string): void {
  if (!state.sites.targets.some(one => one.name === name && one.is_encrypted)) return
  const jobs = backupJobs(state).filter(
    job => job.target === name && (job.schedule || hasWork(state, job)),
  )
  const owners = allSchedules(state).flatMap(one => (one.target === name && one.owner) || [])
  const exposed = [...jobs.map(job => job.volume), ...owners]
    .map(id => volumeById(state, id))
    .find(isEncrypted)
  if (!exposed) return
  const message = `${exposed.name} is encrypted, but its next backups in ${name} would not be`
  throw new ShoalError('refused', message, {
    why: 'the target has a key, and its replacement has none',
    next: `add --key-file, or first end those backups: shoal schedule remove ${name}/${exposed.name}`,
  })
}

/**
 * Returns the record of the backup target `name`.
 * @throws ShoalError `not_found`.
 */
export function findTarget({ sites }: ClusterState, name: string): BackupTargetRecord {
  const target = sites.targets.find(one => one.name === name)
  if (target) return target
  throw new ShoalError('not_found', `backup target ${name} does not exist`, {
    next: 'list the targets: shoal backup status',
  })
}

async function connect(place: BackupPlace, { s3 }: TargetSecrets): Promise<Bucket> {
  if (place.type === 'directory') return new DirectoryBucket(place.path)
  return new (await import('../s3/s3.ts')).S3Bucket(place, s3!)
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

function parseVersioning(
  state: ClusterState,
  place: BackupPlace,
  { lock_ms, as_of }: NewTarget,
  replaced: BackupTargetRecord | undefined,
) {
  if (!lock_ms && as_of === undefined) {
    // New credentials must not end the protection.
    const isInherited = lock_ms === undefined && place.type === 's3'
    return { lock_ms: isInherited ? (replaced?.lock_ms ?? null) : null, as_of_ms: null }
  }
  if (place.type !== 's3' || (lock_ms && as_of !== undefined)) {
    throw new ShoalError(
      'usage',
      '--immutable-for and --as-of need a bucket, and exclude each other',
      {
        next: 'use one of them, with an address such as s3://BUCKET/PREFIX',
      },
    )
  }
  refuseLongLock(state, lock_ms ?? null)
  if (as_of === undefined) return { lock_ms: lock_ms!, as_of_ms: null }
  const as_of_ms = /^\d{4}-\d\d-\d\d(T.*(Z|[+-]\d\d:\d\d))?$/.test(as_of)
    ? Date.parse(as_of)
    : Number.NaN
  if (as_of_ms > systemClock.nowMs() + clockSkewMs) {
    throw new ShoalError('usage', `${as_of} is in the future`, {
      why: 'the target would show everything that is deleted or overwritten until then',
      next: 'check the date and the zone of --as-of',
    })
  }
  if (as_of_ms >= 0) return { lock_ms: null, as_of_ms }
  throw new ShoalError('usage', `invalid time "${as_of}"`, {
    next: 'use a time with its zone, such as 2030-01-31T14:00:00Z',
  })
}

function keyOf({ key }: TargetSecrets): Buffer | null {
  return key === null ? null : Buffer.from(key, 'hex')
}

/**
 * Parses the `file://` or `s3://` address of a target.
 * @throws ShoalError `usage`.
 */
export function parsePlace({ url, endpoint, region, ca }: NewPlace): BackupPlace {
  const path = /^file:\/\/(\/.*[^/])\/*$/.exec(url)?.[1]
  if (path) return { type: 'directory', path: normalize(path) }
  const [, bucket, prefix] =
    /^s3:\/\/([a-zA-Z0-9][\w.-]{1,62})((?:\/\w[\w.@+=,~-]*)*)\/?$/.exec(url) ?? []
  if (!bucket) {
    // The URL is not repeated, because it may contain credentials.
    throw new ShoalError('usage', 'invalid address of a bucket or a directory', {
      next: 'use s3://BUCKET/PREFIX with a prefix of letters, digits and . _ - @ + = , ~ /, or file:///DIRECTORY',
    })
  }
  if (
    endpoint !== null &&
    !(/^https?:\/\/(\[[\da-f:.]+\]|[\w.-]+)(:\d+)?\/?$/i.test(endpoint) && URL.canParse(endpoint))
  )
    throw new ShoalError('usage', 'invalid endpoint', {
      next: 'use https://HOST or https://HOST:PORT',
    })
  checkCertificates(ca)
  return {
    type: 's3',
    bucket,
    prefix: prefix ? `${prefix.slice(1)}/` : '',
    endpoint: endpoint && new URL(endpoint).origin,
    region: region ?? 'us-east-1',
    ca,
  }
}

/** Returns what must be sealed, or null for a directory. @throws ShoalError `usage`. */
export function credentialsOf(
  place: BackupPlace,
  { access_key_id, secret_access_key, peer_credentials, proxy, virtual_hosted }: NewPlace,
): S3Access | null {
  if (place.type === 'directory') return null
  if (proxy !== undefined && !(/^https?:\/\/[!-~]+$/.test(proxy) && URL.canParse(proxy)))
    throw new ShoalError('usage', 'invalid proxy', { next: 'use http://[USER:PASSWORD@]HOST:PORT' })
  if (
    virtual_hosted &&
    isIP(URL.parse(place.endpoint ?? '')?.hostname.replace(/[[\]]/g, '') ?? '')
  ) {
    throw new ShoalError('usage', 'a virtual-hosted bucket needs an endpoint with a host name', {
      next: 'name the host in --endpoint, or omit --virtual-hosted',
    })
  }
  const route = { ...(proxy && { proxy }), ...(virtual_hosted && { is_virtual_hosted: true }) }
  if (peer_credentials) return route
  if (access_key_id && secret_access_key) return { access_key_id, secret_access_key, ...route }
  throw new ShoalError('usage', 'an S3 target needs credentials', {
    next: 'set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass --credentials-file or --peer-credentials',
  })
}

function targetView(state: ClusterState, target: BackupTargetRecord): TargetView {
  const { name, place, is_encrypted, lock_ms, as_of_ms } = target
  const locks = lockInForceMs(state, target) && upkeeps.get(state, name)?.locks
  return {
    name,
    url: urlOf(place),
    endpoint: endpointOf(place),
    region: place.type === 's3' ? place.region : null,
    encrypted: is_encrypted,
    lock_ms: lock_ms ?? null,
    locked_until: locks ? new Date(locks.until_ms).toISOString() : null,
    as_of: typeof as_of_ms === 'number' ? new Date(as_of_ms).toISOString() : null,
  }
}
