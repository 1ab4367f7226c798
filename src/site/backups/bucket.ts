// The storage of a backup target: named objects that are written whole. This module has the interface
// and the implementation for a directory; `s3.ts` has that for a bucket.
import { readdir, rm, rmdir, stat } from 'node:fs/promises'
import { dirname, join, relative } from 'node:path'
import { ShoalError } from '../../common/errors.ts'
import { systemRandom } from '../../common/random.ts'
import type { BackupObject, ObjectContent } from '../../native.ts'

/** The key of an object, relative to the target, and its size. */
export interface ObjectEntry {
  key: string
  bytes: number
}

/** Keys are separated by slashes. A prefix ends in one. */
export interface Bucket {
  /** Stores the object durably. It appears whole or not at all. */
  put(key: string, object: BackupObject, content: ObjectContent): Promise<void>
  /** Loads the object, and returns false if there is none. */
  get(key: string, object: BackupObject): Promise<boolean>
  /** Lists all objects below `prefix`. */
  list(prefix: string): Promise<ObjectEntry[]>
  /** Lists the names that follow `prefix` and have objects below them. */
  folders(prefix: string): Promise<string[]>
  /** Succeeds also if there is no such object. */
  delete(key: string): Promise<void>
}

/** A target in a file system. */
export class DirectoryBucket implements Bucket {
  readonly #root: string

  constructor(root: string) {
    this.#root = root
  }

  async put(key: string, object: BackupObject): Promise<void> {
    const result = await object.writeFile(this.#root, key, `.${systemRandom.hex(8)}.tmp`)
    if ('code' in result) throw this.#error(`write ${key} in`, result)
  }

  async get(key: string, object: BackupObject): Promise<boolean> {
    const result = await object.readFile(join(this.#root, key))
    if ('code' in result && result.code !== 'not_found') throw this.#error(`read ${key} in`, result)
    return !('code' in result)
  }

  async list(prefix: string): Promise<ObjectEntry[]> {
    const entries: ObjectEntry[] = []
    for (const one of (await this.#read(prefix, true)).filter(one => one.isFile())) {
      const path = join(one.parentPath, one.name)
      const found = await stat(path).catch(unlessMissing(null))
      if (found) entries.push({ key: relative(this.#root, path), bytes: found.size })
    }
    return entries
  }

  async folders(prefix: string): Promise<string[]> {
    return (await this.#read(prefix, false)).filter(one => one.isDirectory()).map(one => one.name)
  }

  async delete(key: string): Promise<void> {
    await rm(join(this.#root, key), { force: true })
    const isRemoved = (folder: string) =>
      rmdir(join(this.#root, folder)).then(
        () => true,
        () => false,
      )
    // The folders of chains and backups go with their last object; those of volumes may be in use.
    for (let folder = dirname(key); folder.split('/').length > 2 && (await isRemoved(folder)); )
      folder = dirname(folder)
  }

  #read(prefix: string, recursive: boolean) {
    return readdir(join(this.#root, prefix), { recursive, withFileTypes: true }).catch(
      unlessMissing([]),
    )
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

function unlessMissing<T>(fallback: T) {
  return (thrown: NodeJS.ErrnoException): T => {
    if (thrown.code === 'ENOENT') return fallback
    throw thrown
  }
}
