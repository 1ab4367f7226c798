// The storage of backup targets and tie-breakers: named objects that are written whole. This module has
// the interface and the implementation for a directory; `s3/s3.ts` has that for a bucket.
import { basename, dirname, join } from 'node:path'
import { type Clock, systemClock } from '../../common/clock.ts'
import { ShoalError } from '../../common/errors.ts'
import { systemRandom } from '../../common/random.ts'
import {
  type BackupObject,
  type DirectoryEntry,
  native,
  type ObjectContent,
  type UploadContent,
} from '../../native.ts'

/** An operation on a directory fails after this time without progress. */
const stallMs = 30_000
/** A file shows no progress while it is flushed, which may take a millisecond for this many bytes. */
const flushedBytesPerMs = 128

/** The key of an object, relative to the target, and its size. */
export interface ObjectEntry {
  key: string
  bytes: number
  /** The ID of the version, in a bucket that `keepsVersions`. */
  version?: string
  /** The entity tag, which changes when the object is replaced. Some servers list none. */
  etag?: string
  /** Whether this entry is an S3 delete marker, which Shoal never leaves on such an object. */
  isDeleteMarker?: boolean
  /** The server dates it after the time that the bucket shows. */
  isLate?: boolean
  /** Whether the server has refused to deliver the object, so that its content is unchecked. */
  isRefused?: boolean
}

/**
 * The storage of a backup target: an S3 bucket or a directory. Keys are separated by slashes. A
 * prefix ends in one.
 */
export interface Bucket {
  /** Stores the object durably. It appears whole or not at all. */
  put(key: string, object: BackupObject, content: UploadContent): Promise<void>
  /** Loads the object or a listed version of it, and returns false if there is none. */
  get(key: string, object: BackupObject, version?: string): Promise<boolean>
  /** Lists all objects below `prefix`. */
  list(prefix: string): Promise<ObjectEntry[]>
  /** Lists the names that follow `prefix` and have objects below them. */
  folders(prefix: string): Promise<string[]>
  /**
   * Succeeds also if there is no such object. If the object is only hidden and still takes its space, the
   * result is the error with which the server has refused to delete its versions.
   */
  delete(key: string): Promise<ShoalError | undefined>
  /** The operations on object locks. Only a bucket that locks new parts and manifests has them. */
  readonly locks?: Locks
  /** Whether `list` has every version of each part and manifest, the oldest first by the server's dates. */
  readonly keepsVersions?: boolean
  /** The time that it shows, in ms since the Unix epoch, unless that is the present. */
  readonly asOfMs?: number
}

/** A storage in which only one of several writers can create an object. */
export interface ExclusiveBucket {
  /** Stores the object durably, unless its key exists. Returns whether this request has created it. */
  create(key: string, object: BackupObject, content: ObjectContent): Promise<boolean>
  /** Whether a read has shown that the storage keeps several versions of an object. */
  readonly hasReadVersion?: boolean
}

/** The object lock of a bucket. Times are in ms since the Unix epoch. */
export interface Locks {
  /** Returns until when an object should be locked now. It advances in steps. */
  nextEndMs(): number
  /** Returns the time at which the lock of a listed version ends, or null if it has none any more. */
  endOf(entry: ObjectEntry): Promise<number | null>
  /** Locks a listed version until at least `endMs`. Returns false if it has a lock of another kind. */
  extend(entry: ObjectEntry, endMs: number): Promise<boolean>
  readonly extensions: Extensions
}

/** Remembers up to which backup this process has extended the locks of each chain in one bucket. */
export class Extensions {
  readonly #sequences = new Map<string, number>()
  #endMs = 0

  /** Returns the first position in `chain` that may not be locked until `endMs`. */
  nextSequence(chain: string, endMs: number): number {
    return endMs === this.#endMs ? (this.#sequences.get(chain) ?? -1) + 1 : 0
  }

  /** Records that the backups of `chain` up to `sequence` are locked until `endMs`. */
  record(chain: string, sequence: number, endMs: number): void {
    if (endMs !== this.#endMs) this.#sequences.clear()
    this.#endMs = endMs
    this.#sequences.set(chain, sequence)
  }
}

/**
 * A target in a file system. A system call on a file server that hangs cannot be interrupted, so each runs
 * on a thread of its own, which is abandoned if it stalls. No other starts until it has returned.
 */
export class DirectoryBucket implements Bucket, ExclusiveBucket {
  readonly #root: string
  readonly #clock: Clock
  /** The number of abandoned operations that have not returned. */
  #stalled = 0

  constructor(root: string, clock: Clock = systemClock) {
    this.#root = root
    this.#clock = clock
  }

  async put(key: string, object: BackupObject, { bytes }: UploadContent): Promise<void> {
    const write = () => object.writeFile(this.#root, key, `.${systemRandom.hex(8)}.tmp`)
    const result = await this.#watch(object, write, stallMs + bytes / flushedBytesPerMs)
    if ('code' in result) throw this.#error(`write ${key} in`, result)
  }

  /**
   * Stores an object unless `key` exists, and returns whether it did. The folder of `key` must
   * exist.
   */
  async create(key: string, object: BackupObject): Promise<boolean> {
    const folder = join(this.#root, dirname(key))
    const temporary = `.${systemRandom.hex(8)}.tmp`
    const result = await this.#watch(object, () =>
      object.createFile(folder, basename(key), temporary),
    )
    if ('code' in result) throw this.#error(`create ${key} in`, result)
    return result.status === 200
  }

  async get(key: string, object: BackupObject): Promise<boolean> {
    const result = await this.#watch(object, () => object.readFile(join(this.#root, key)))
    if ('code' in result && result.code !== 'not_found') throw this.#error(`read ${key} in`, result)
    return !('code' in result)
  }

  async list(prefix: string): Promise<ObjectEntry[]> {
    const found: ObjectEntry[][] = []
    for (const { name, bytes, etag } of await this.#read(prefix)) {
      const key = `${prefix}${name}`
      found.push(bytes === undefined ? await this.list(`${key}/`) : [{ key, bytes, etag: etag! }])
    }
    return found.flat()
  }

  async folders(prefix: string): Promise<string[]> {
    return (await this.#read(prefix)).filter(one => one.bytes === undefined).map(one => one.name)
  }

  async delete(key: string): Promise<undefined> {
    const object = new (native().BackupObject)(null, null)
    const result = await this.#watch(object, () => object.removeFile(this.#root, key))
    if ('code' in result) throw this.#error(`delete ${key} in`, result)
  }

  async #read(prefix: string): Promise<DirectoryEntry[]> {
    const object = new (native().BackupObject)(null, null)
    const result = await this.#watch(object, () => object.listDirectory(join(this.#root, prefix)))
    if (!('code' in result)) return result
    if (result.code === 'not_found') return []
    throw this.#error(`list ${prefix} in`, result)
  }

  /** Runs an operation of `object`. @throws ShoalError `unavailable` after `limitMs` without progress. */
  async #watch<T>(object: BackupObject, start: () => Promise<T>, limitMs = stallMs): Promise<T> {
    if (this.#stalled > 0) throw this.#stallError()
    const running = start()
    const stall = Promise.withResolvers<never>()
    let seen = object.progress()
    const check = () => {
      if (object.progress() !== seen) {
        seen = object.progress()
        cancel = this.#clock.after(limitMs, check)
        return
      }
      this.#stalled++
      object.close()
      void Promise.allSettled([running]).then(() => this.#stalled--)
      stall.reject(this.#stallError())
    }
    let cancel = this.#clock.after(limitMs, check)
    return Promise.race([running, stall.promise]).finally(() => cancel())
  }

  #stallError(): ShoalError {
    return new ShoalError('unavailable', `the file system of ${this.#root} does not respond`, {
      next: 'check its server; if you had to mount it again, add the target again with --replace',
    })
  }

  #error(action: string, { code, message }: { code: string; message: string }): ShoalError {
    const isFull = code === 'no_space'
    return new ShoalError(isFull ? 'no_space' : 'io', `cannot ${action} ${this.#root}`, {
      why: message.replace(/^I\/O on the stream failed: /, ''),
      next: isFull
        ? 'free space there, or delete backups: shoal backup list'
        : 'check that the directory exists and is writable on every voter',
    })
  }
}

/**
 * Returns the error with which a server has refused one object, and throws any other. An intruder can
 * cause that for its own objects, for example with an archive class or a lock.
 */
export function refusalIn(thrown: unknown): ShoalError {
  if (thrown instanceof ShoalError && thrown.code === 'refused') return thrown
  throw thrown
}
