// The views of a bucket that keeps the versions of its objects: as it is, as it was at some time, and with
// object lock (docs/internals/backups.md). The last two list every version of a part or a manifest, because
// an intruder can choose the dates and the order of its own (docs/internals/backups.md).
import { createHash } from 'node:crypto'
import { type Clock, systemClock } from '../../../../common/clock.ts'
import { ShoalError, toShoalError } from '../../../../common/errors.ts'
import { systemRandom } from '../../../../common/random.ts'
import { type BackupObject, native, type UploadContent } from '../../../../native.ts'
import {
  type Bucket,
  Extensions,
  type Locks,
  type ObjectEntry,
  refusalIn,
} from '../../../buckets/bucket.ts'
import type { S3Bucket, Version } from '../../../buckets/s3/s3.ts'
import { textOf } from '../../../buckets/s3/xml.ts'
import { isDeletionNote } from './layout.ts'
import { tryAll } from './objects.ts'

/**
 * The length of the lock with which a bucket's object lock is tested. It is long enough to end
 * after the present time of any server that accepts this peer's signatures.
 */
const probeLockMs = 3_600_000
/**
 * The share of a lock's length to which its end is rounded, so that the lock is extended only that
 * often.
 */
const stepShare = 0.25

/** A bucket without locks. If it keeps versions, a deletion removes those too (docs/internals/backups.md). */
export class CurrentBucket implements Bucket {
  readonly #bucket: S3Bucket

  constructor(bucket: S3Bucket) {
    this.#bucket = bucket
  }

  put(key: string, object: BackupObject, content: UploadContent): Promise<void> {
    return this.#bucket.put(key, object, content)
  }

  get(key: string, object: BackupObject): Promise<boolean> {
    return this.#bucket.get(key, object)
  }

  list(prefix: string): Promise<ObjectEntry[]> {
    return this.#bucket.list(prefix)
  }

  folders(prefix: string): Promise<string[]> {
    return this.#bucket.folders(prefix)
  }

  async delete(key: string): Promise<ShoalError | undefined> {
    const isKnown = await this.#bucket.isVersioned()
    if (!isKnown) await this.#bucket.delete(key)
    // The reply to that deletion may be the first that shows a version.
    if (!(await this.#bucket.isVersioned())) return undefined
    const refusal = await this.#deleteVersions(key).catch(refusalIn)
    if (refusal && isKnown) await this.#bucket.delete(key)
    return refusal
  }

  /**
   * Deletes all versions of an object. The oldest version goes first and the delete markers last,
   * so that no older content reappears.
   */
  async #deleteVersions(key: string): Promise<undefined> {
    const all = (await this.#bucket.versions(key)).filter(one => one.key === key).toReversed()
    const markers = all.filter(one => one.isDeleteMarker)
    for (const { id } of [...all.filter(one => !one.isDeleteMarker), ...markers])
      await this.#bucket.delete(key, id)
  }
}

/** A bucket as it was at some time. It cannot be changed. */
export class PastBucket implements Bucket {
  readonly keepsVersions = true
  readonly asOfMs: number
  readonly #bucket: S3Bucket

  constructor(bucket: S3Bucket, asOfMs: number) {
    this.#bucket = bucket
    this.asOfMs = asOfMs
  }

  async get(key: string, object: BackupObject, version?: string): Promise<boolean> {
    const id = version ?? (await this.list(key)).find(one => one.key === key)?.version
    return id !== undefined && this.#bucket.get(key, object, id)
  }

  /**
   * Lists the objects below `prefix` as they were at the chosen time. A delete marker hides no part
   * and no manifest, because its date may be forged.
   */
  async list(prefix: string): Promise<ObjectEntry[]> {
    const all = await this.#bucket.versions(prefix)
    const isEarly = (one: Version) => one.timeMs <= this.asOfMs
    // The note of a later deletion explains why a backup of that time is gone.
    const pick = (versions: Version[]) =>
      versions.find(one => isEarly(one) || (isDeletionNote(one.key) && !one.isDeleteMarker)) ?? []
    const shown = isLocked(prefix)
      ? all.toReversed()
      : [...Map.groupBy(all, one => one.key).values()].flatMap(pick)
    return shown
      .filter(one => !one.isDeleteMarker)
      .map(one => ({ ...entryOf(one), isLate: !isEarly(one) }))
  }

  folders(prefix: string): Promise<string[]> {
    return this.#bucket.folders(prefix, 'versions')
  }

  put(): Promise<void> {
    return Promise.reject(pastError(this.asOfMs))
  }

  delete(): Promise<undefined> {
    return Promise.reject(pastError(this.asOfMs))
  }
}

/** Returns the error for an attempt to change a target that shows its bucket at the time `timeMs`. */
export function pastError(timeMs: number): ShoalError {
  const time = new Date(timeMs).toISOString()
  return new ShoalError('refused', `the target shows its bucket as of ${time}, and is read-only`, {
    next: 'use a target that was added without --as-of',
  })
}

/** A bucket that locks parts and manifests in compliance mode. */
export class LockedBucket implements Bucket, Locks {
  readonly keepsVersions = true
  readonly extensions = new Extensions()
  readonly #bucket: S3Bucket
  readonly #lockMs: number
  readonly #clock: Clock

  constructor(bucket: S3Bucket, lockMs: number, clock: Clock = systemClock) {
    this.#bucket = bucket
    this.#lockMs = lockMs
    this.#clock = clock
  }

  get locks(): Locks {
    return this
  }

  /**
   * Locks follow the wall clock. Unlike the cluster time, it cannot be wrong by more than the 15 minutes
   * that the server tolerates in a signature.
   */
  nextEndMs(): number {
    const stepMs = Math.ceil((this.#lockMs * stepShare) / 1_000) * 1_000
    return Math.ceil((this.#clock.nowMs() + this.#lockMs) / stepMs) * stepMs
  }

  put(key: string, object: BackupObject, content: UploadContent): Promise<void> {
    const headers = isLocked(key) ? lockHeaders(this.nextEndMs()) : {}
    return this.#bucket.put(key, object, content, headers)
  }

  get(key: string, object: BackupObject, version?: string): Promise<boolean> {
    return this.#bucket.get(key, object, version)
  }

  async list(prefix: string): Promise<ObjectEntry[]> {
    if (!isLocked(prefix)) return this.#bucket.list(prefix)
    return (await this.#bucket.versions(prefix)).toReversed().map(entryOf)
  }

  folders(prefix: string): Promise<string[]> {
    return this.#bucket.folders(prefix, 'versions')
  }

  /** Deletes every version, because a delete marker would free no space. */
  async delete(key: string): Promise<undefined> {
    try {
      const versions = (await this.#bucket.versions(key)).filter(one => one.key === key)
      await tryAll(versions, one => this.#bucket.delete(key, one.id))
    } catch (thrown) {
      if (isLocked(key) || toShoalError(thrown).code !== 'refused') throw thrown
      // The bucket's default retention has locked a note.
      await this.#bucket.delete(key)
    }
  }

  async endOf({ key, version }: ObjectEntry): Promise<number | null> {
    const lock = await this.#retentionOf(key, version!)
    return lock?.isCompliance && lock.endMs > this.#clock.nowMs() ? lock.endMs : null
  }

  async extend({ key, version }: ObjectEntry, endMs: number): Promise<boolean> {
    try {
      await this.#setRetention(key, version!, endMs)
      return true
    } catch (thrown) {
      // A lock that is already longer cannot be shortened, and one of another mode may be kept.
      const lock = await this.#retentionOf(key, version!)
      if (lock && lock.endMs >= endMs) return lock.isCompliance
      if (lock?.isCompliance === false && toShoalError(thrown).code === 'refused') return false
      throw thrown
    }
  }

  /**
   * Locks a small object, extends its lock, and tries to delete it. Some servers accept every request
   * about locks, and have none.
   * @throws ShoalError `refused` unless the object survives.
   */
  async prove(): Promise<void> {
    const key = `shoal-lock-probes/${systemRandom.hex(8)}`
    const object = new (native().BackupObject)(null, null)
    const endMs = Math.ceil((this.#clock.nowMs() + probeLockMs) / 1_000) * 1_000
    try {
      // The locks of earlier probes may have ended.
      for (const old of await this.#bucket.versions('shoal-lock-probes/'))
        await this.#bucket.delete(old.key, old.id).catch(() => undefined)
      await this.#bucket.put(key, object, object.setText('probe\n'), lockHeaders(endMs))
      const id = (await this.#bucket.versions(key)).find(one => one.key === key)?.id
      if (id === undefined) throw noLockError('it does not list the versions of its objects')
      await this.#setRetention(key, id, endMs + 1_000)
      const lock = await this.#retentionOf(key, id)
      const isExtended = lock?.isCompliance && lock.endMs === endMs + 1_000
      await this.#bucket.delete(key, id).catch(thrown => {
        if (toShoalError(thrown).code !== 'refused') throw thrown
      })
      if (!(await this.#bucket.get(key, object, id)))
        throw noLockError('it has deleted a locked object')
      if (!isExtended) throw noLockError('it has not extended the lock of an object')
    } catch (thrown) {
      const { data, why } = toShoalError(thrown)
      const isUnsupported = data?.http_status === 400 || data?.http_status === 501
      const isAboutLocks = /lock|retention|version|implemented|InvalidRequest/i.test(why ?? '')
      throw isUnsupported && isAboutLocks ? noLockError(why!) : thrown
    }
  }

  async #retentionOf(key: string, versionId: string) {
    const object = new (native().BackupObject)(null, null)
    const request = { method: 'GET', key, query: { retention: '', versionId } } as const
    const isFound = await this.#bucket.call(request, object, [
      'NoSuchObjectLockConfiguration',
      'NoSuchVersion',
      'NoSuchKey',
    ])
    const text = isFound ? (object.text() ?? '') : ''
    const mode = textOf(text, 'Mode')
    const endMs = Date.parse(textOf(text, 'RetainUntilDate'))
    return mode === '' ? null : { isCompliance: mode === 'COMPLIANCE', endMs }
  }

  async #setRetention(key: string, versionId: string, endMs: number): Promise<void> {
    const until = `<RetainUntilDate>${new Date(endMs).toISOString()}</RetainUntilDate>`
    const text = `<Retention xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Mode>COMPLIANCE</Mode>${until}</Retention>`
    const object = new (native().BackupObject)(null, null)
    const headers = {
      'x-amz-content-sha256': object.setText(text).sha256,
      'content-md5': createHash('md5').update(text).digest('base64'),
    }
    await this.#bucket.call(
      { method: 'PUT', key, query: { retention: '', versionId }, headers },
      object,
      ['NoSuchVersion', 'NoSuchKey'],
    )
  }
}

function entryOf({ key, bytes, id, etag, isDeleteMarker }: Version): ObjectEntry {
  return { key, bytes, version: id, isDeleteMarker, ...(etag && { etag }) }
}

function isLocked(key: string): boolean {
  return /^(data|manifests|config)\//.test(key)
}

function lockHeaders(endMs: number): Record<string, string> {
  return {
    'x-amz-object-lock-mode': 'COMPLIANCE',
    'x-amz-object-lock-retain-until-date': new Date(endMs).toISOString(),
  }
}

function noLockError(why: string): ShoalError {
  return new ShoalError('refused', 'the bucket does not lock objects', {
    why,
    next: 'create a bucket with object lock, at a provider that supports it; or use --immutable-for none',
  })
}
