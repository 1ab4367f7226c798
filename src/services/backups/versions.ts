// The views of a bucket that keeps the versions of its objects: as it was at some time, and with object
// lock (docs/decisions/0062-immutable-backups-read-the-first-version.md).
import { createHash } from 'node:crypto'
import { type Clock, systemClock } from '../../common/clock.ts'
import { ShoalError, toShoalError } from '../../common/errors.ts'
import { systemRandom } from '../../common/random.ts'
import { type BackupObject, native, type ObjectContent } from '../../native.ts'
import type { Bucket, Locks, ObjectEntry } from './bucket.ts'
import type { S3Bucket, Version } from './s3.ts'
import { textOf } from './xml.ts'

/** Long enough to end after the time of any server that accepts this peer's signatures. */
const probeLockMs = 3_600_000
/** A lock ends at a multiple of this share of its length, so that it is extended only that often. */
const stepShare = 0.25

/** Selects the version of an object to read from all of them, which are listed newest first. */
type Pick = (versions: readonly Version[]) => Version | undefined

/** Reads one version of each object. It remembers those that it has listed, so use it for one job. */
class VersionReader {
  readonly #bucket: S3Bucket
  readonly #pick: Pick
  readonly #listed = new Map<string, string>()

  constructor(bucket: S3Bucket, pick: Pick) {
    this.#bucket = bucket
    this.#pick = pick
  }

  async list(prefix: string): Promise<ObjectEntry[]> {
    const byKey = Map.groupBy(await this.#bucket.versions(prefix), one => one.key)
    const picked = [...byKey.values()].flatMap(versions => this.#pick(versions) ?? [])
    const existing = picked.filter(one => !one.isDeleteMarker)
    for (const { key, id } of existing) this.#listed.set(key, id)
    return existing.map(({ key, bytes }) => ({ key, bytes }))
  }

  async get(key: string, object: BackupObject): Promise<boolean> {
    const id = await this.versionOf(key)
    return id !== undefined && this.#bucket.get(key, object, id)
  }

  async versionOf(key: string): Promise<string | undefined> {
    if (!this.#listed.has(key)) await this.list(key)
    return this.#listed.get(key)
  }
}

/** A bucket as it was at some time. It cannot be changed. */
export class PastBucket implements Bucket {
  readonly #bucket: S3Bucket
  readonly #reader: VersionReader
  readonly #timeMs: number

  constructor(bucket: S3Bucket, timeMs: number) {
    this.#bucket = bucket
    this.#timeMs = timeMs
    this.#reader = new VersionReader(bucket, all => all.find(one => one.timeMs <= timeMs))
  }

  get(key: string, object: BackupObject): Promise<boolean> {
    return this.#reader.get(key, object)
  }

  list(prefix: string): Promise<ObjectEntry[]> {
    return this.#reader.list(prefix)
  }

  folders(prefix: string): Promise<string[]> {
    return this.#bucket.folders(prefix, 'versions')
  }

  put(): Promise<void> {
    return Promise.reject(pastError(this.#timeMs))
  }

  delete(): Promise<void> {
    return Promise.reject(pastError(this.#timeMs))
  }
}

/** Returns the error for an attempt to change a target that shows its bucket at the time `timeMs`. */
export function pastError(timeMs: number): ShoalError {
  const time = new Date(timeMs).toISOString()
  return new ShoalError('refused', `the target shows its bucket as of ${time}, and is read-only`, {
    next: 'use a target that was added without --as-of',
  })
}

/**
 * A bucket that locks parts and manifests in compliance mode. Those are written only once, so it reads
 * their first version, whatever has been put or deleted on top of it.
 */
export class LockedBucket implements Bucket, Locks {
  readonly #bucket: S3Bucket
  readonly #reader: VersionReader
  readonly #lockMs: number
  readonly #clock: Clock

  constructor(bucket: S3Bucket, lockMs: number, clock: Clock = systemClock) {
    this.#bucket = bucket
    this.#lockMs = lockMs
    this.#clock = clock
    this.#reader = new VersionReader(bucket, all => all.findLast(one => !one.isDeleteMarker))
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

  put(key: string, object: BackupObject, content: ObjectContent): Promise<void> {
    const headers = isLocked(key) ? lockHeaders(this.nextEndMs()) : {}
    return this.#bucket.put(key, object, content, headers)
  }

  get(key: string, object: BackupObject): Promise<boolean> {
    return (isLocked(key) ? this.#reader : this.#bucket).get(key, object)
  }

  list(prefix: string): Promise<ObjectEntry[]> {
    return (isLocked(prefix) ? this.#reader : this.#bucket).list(prefix)
  }

  folders(prefix: string): Promise<string[]> {
    return this.#bucket.folders(prefix, 'versions')
  }

  /** Deletes every version, the first one last, because a delete marker would free no space. */
  async delete(key: string): Promise<void> {
    try {
      const versions = (await this.#bucket.versions(key)).filter(one => one.key === key)
      for (const { id } of versions) await this.#bucket.delete(key, id)
    } catch (thrown) {
      if (isLocked(key) || toShoalError(thrown).code !== 'refused') throw thrown
      // The bucket's default retention has locked a note.
      await this.#bucket.delete(key)
    }
  }

  async endOf(key: string): Promise<number | null> {
    const id = await this.#reader.versionOf(key)
    const endMs = id === undefined ? null : await this.#retentionOf(key, id)
    return endMs !== null && endMs > this.#clock.nowMs() ? endMs : null
  }

  async extend(key: string, endMs: number): Promise<void> {
    const id = await this.#reader.versionOf(key)
    if (id === undefined) return
    await this.#setRetention(key, id, endMs).catch(async thrown => {
      // A lock that is already longer cannot be shortened.
      if (((await this.#retentionOf(key, id)) ?? 0) < endMs) throw thrown
    })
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
      const id = await this.#reader.versionOf(key)
      if (id === undefined) throw noLockError('it does not list the versions of its objects')
      await this.#setRetention(key, id, endMs + 1_000)
      const isExtended = (await this.#retentionOf(key, id)) === endMs + 1_000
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

  async #retentionOf(key: string, versionId: string): Promise<number | null> {
    const object = new (native().BackupObject)(null, null)
    const request = { method: 'GET', key, query: { retention: '', versionId } } as const
    const isFound = await this.#bucket.call(request, object, [
      'NoSuchObjectLockConfiguration',
      'NoSuchVersion',
      'NoSuchKey',
    ])
    const text = isFound ? (object.text() ?? '') : ''
    return textOf(text, 'Mode') === 'COMPLIANCE'
      ? Date.parse(textOf(text, 'RetainUntilDate'))
      : null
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
    )
  }
}

function isLocked(key: string): boolean {
  return /^(data|manifests)\//.test(key)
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
