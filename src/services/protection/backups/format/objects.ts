// Lists, loads and stores the objects of one target, for the readers of its manifests, parts and notes.
// It adds the encryption to a bucket, and passes on what those readers reject.

import type { ShoalError } from '../../../../common/errors.ts'
import { type BackupObject, native, type UploadContent } from '../../../../native.ts'
import type { Bucket, ObjectEntry } from '../../../buckets/bucket.ts'
import { refusalIn } from '../../../buckets/bucket.ts'
import type { BackupId } from './layout.ts'
import { Signer } from './signer.ts'

/** The addon loads no larger object, and Shoal writes none. */
const objectBytesMax = 256 * 2 ** 20
const parallelRequests = 8

/** Receives what the readers of a target find. Its methods do not throw. */
export interface Reporter {
  /**
   * Reports objects, versions or delete markers that Shoal has not written, or that have been
   * changed.
   */
  rejected(entries: readonly ObjectEntry[]): Promise<void>
  /**
   * Reports backups that a later manifest lists, and that are gone although Shoal has not deleted
   * them.
   */
  missing(backups: readonly BackupId[]): Promise<void>
  /**
   * Reports an object that the server refuses to deliver, and of which the reader has no other
   * version.
   */
  withheld(entry: ObjectEntry, refusal: ShoalError): Promise<void>
  /**
   * Reports that backups have been deleted. A `refusal` is the reason why the bucket still stores
   * their versions.
   */
  deleted(refusal: ShoalError | undefined): Promise<void>
}

/** The objects of one target. */
export class Objects {
  readonly bucket: Bucket
  readonly signer: Signer
  readonly reporter: Reporter
  readonly #key: Buffer | null

  /**
   * Gives checked access to the objects in `bucket`. `key` is the age identity of an encrypted
   * target.
   */
  constructor(bucket: Bucket, key: Buffer | null, reporter: Reporter) {
    this.bucket = bucket
    this.signer = new Signer(key)
    this.reporter = reporter
    this.#key = key
  }

  /** Returns an empty object that the target's key encrypts. `limit` is in bytes per second. */
  create(limit: number | null = null): BackupObject {
    return new (native().BackupObject)(this.#key, limit)
  }

  /** Adds the suffix for encryption to a key. */
  suffixed(key: string): string {
    return this.#key ? `${key}.age` : key
  }

  /** Stores an object under its suffixed key. */
  put(key: string, object: BackupObject, content: UploadContent): Promise<void> {
    return this.bucket.put(this.suffixed(key), object, content)
  }

  async putText(key: string, text: string): Promise<void> {
    const object = this.create()
    await this.put(key, object, object.setText(text))
  }

  /** Lists the objects below `prefix` that can be loaded, with each version that the bucket shows. */
  async list(prefix: string): Promise<ObjectEntry[]> {
    const isForeign = (one: ObjectEntry) => one.isDeleteMarker || one.bytes > objectBytesMax
    const all = await this.bucket.list(prefix)
    await this.reject(all.filter(isForeign))
    return all.filter(one => !isForeign(one))
  }

  /** Loads a listed object, or returns null if it has disappeared. */
  async load({ key, version }: Omit<ObjectEntry, 'bytes'>): Promise<BackupObject | null> {
    const object = this.create()
    return (await this.bucket.get(key, object, version)) ? object : null
  }

  async reject(entries: readonly ObjectEntry[]): Promise<void> {
    if (entries.length > 0) await this.reporter.rejected(entries)
  }
}

/** Runs `work` for a few items at a time, and returns the results in their order. */
export async function inParallel<T, R>(
  items: readonly T[],
  work: (item: T) => Promise<R>,
): Promise<R[]> {
  const results: R[] = []
  for (let at = 0; at < items.length; at += parallelRequests)
    results.push(...(await Promise.all(items.slice(at, at + parallelRequests).map(work))))
  return results
}

/**
 * Runs `work` for all items in parallel. If the server refuses one, the others still run, and the
 * first refusal is thrown at the end.
 */
export async function tryAll<T>(
  items: readonly T[],
  work: (item: T) => Promise<unknown>,
): Promise<void> {
  const refusals: unknown[] = []
  await inParallel(items, item => work(item).catch(thrown => refusals.push(refusalIn(thrown))))
  if (refusals.length > 0) throw refusals[0]
}
