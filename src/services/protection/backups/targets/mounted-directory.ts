// Guards a target in a directory against being unmounted while a job uses it. An empty mount point would
// otherwise read as lost objects, and would take the rest of a backup onto the system disk.
import { stat } from 'node:fs/promises'
import { ShoalError } from '../../../../common/errors.ts'
import { type BackupObject, native, type UploadContent } from '../../../../native.ts'
import type { Bucket, DirectoryBucket, ObjectEntry } from '../../../buckets/bucket.ts'
import { markerKey, unmarkedError } from '../format/marker.ts'

/**
 * The directory of a target that has been added. Its methods throw `unavailable` while the directory has
 * neither a marker nor manifests. They check that before a write, and after any result that depends on
 * the absence of a file.
 */
export class MountedDirectory implements Bucket {
  readonly #name: string
  readonly #directory: DirectoryBucket

  /** `name` is that of the target. */
  constructor(name: string, directory: DirectoryBucket) {
    this.#name = name
    this.#directory = directory
  }

  async put(key: string, object: BackupObject, content: UploadContent): Promise<void> {
    await this.#requireMounted()
    await this.#directory.put(key, object, content)
  }

  async get(key: string, object: BackupObject): Promise<boolean> {
    const isFound = await this.#directory.get(key, object)
    if (!isFound) await this.#requireMounted()
    return isFound
  }

  async list(prefix: string): Promise<ObjectEntry[]> {
    const entries = await this.#directory.list(prefix)
    await this.#requireMounted()
    return entries
  }

  async folders(prefix: string): Promise<string[]> {
    const names = await this.#directory.folders(prefix)
    await this.#requireMounted()
    return names
  }

  async delete(key: string): Promise<undefined> {
    await this.#directory.delete(key)
    await this.#requireMounted()
  }

  async #requireMounted(): Promise<void> {
    if (!(await isTarget(this.#directory))) throw unmarkedError(this.#name)
  }
}

/**
 * Checks the directory `path` of a target that is added again. It may be blank, as a new drive is, unless it
 * is on the file system of the root directory or of the peer's `ownDir`.
 * @throws ShoalError `unavailable`.
 */
export async function refuseEmptyMountPoint(
  directory: DirectoryBucket,
  path: string,
  ownDir: string,
): Promise<void> {
  if (await isTarget(directory)) return
  // The write of the marker reports a directory that does not exist.
  const found = await stat(path).catch(() => undefined)
  const system = [await stat('/'), await stat(ownDir)]
  if (system.every(one => one.dev !== found?.dev)) return
  throw new ShoalError('unavailable', `${path} has no backups, and is on this peer's system disk`, {
    why: 'the file system of the target is probably not mounted there',
    next: 'mount it; to keep backups on the system disk, name another directory',
  })
}

async function isTarget(directory: DirectoryBucket): Promise<boolean> {
  if (await directory.get(markerKey, new (native().BackupObject)(null, null))) return true
  // A target that has only lost its marker can still be restored from.
  return (await directory.folders('')).includes('manifests')
}
