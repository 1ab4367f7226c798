// Owns the files of the imports that this peer runs as tasks (docs/internals/imports.md). Each has a
// directory in the peer's own, with what must stay out of the cluster state, and with a link to a temporary
// directory for the image.

import { hash } from 'node:crypto'
import * as fs from 'node:fs/promises'
import { join } from 'node:path'
import { ShoalError } from '../../../common/errors.ts'
import { refuseUnprotected } from '../../../images/protected-storage.ts'
import { refuseOverfull } from '../../../images/staging.ts'

/**
 * The user IDs as which images are read. Neither systemd (https://systemd.io/UIDS-GIDS) nor Debian's
 * base-passwd gives them to anyone, and a container with 65,536 IDs has them.
 */
const users = { first: 60_706, count: 478 }
/** The free space is checked each time that an upload has grown by this much. */
const checkedBytes = 16 * 2 ** 20

/** What stays out of an import's record, because it is secret or large. */
export interface ImportSecrets {
  url?: string | undefined
  proxy?: string | undefined
  ca?: string | undefined
}

/** Where the files of an import may be. */
export interface Placement {
  temp_dir?: string | undefined
  /** Whether they may be stored only in memory, or on an encrypted device. */
  is_confidential: boolean
}

/** The directories of one import. */
export interface Workspace {
  /** A directory in which only the daemon can create files. */
  dir: string
  /** The directory of the reader. */
  files: string
  /** The ID of the reader's user, or null if the daemon has no privileges to give up. */
  user: number | null
}

/** The workspaces of this peer, by the ID of their task. */
export class Workspaces {
  readonly #root: string
  /** The tasks that are being prepared, and have no record yet. */
  readonly #held = new Set<string>()
  /** For each running `tidy`, the directories that it keeps. */
  readonly #tidying = new Set<Set<string>>()

  constructor(root: string) {
    this.#root = root
  }

  /** Runs `work`, which prepares the task `id` and records it. If that fails, its files are deleted. */
  async prepare<T>(id: string, work: () => Promise<T>): Promise<T> {
    this.#held.add(keyOf(id))
    for (const kept of this.#tidying) kept.add(keyOf(id))
    try {
      return await work()
    } catch (thrown) {
      await this.#remove(keyOf(id))
      throw thrown
    } finally {
      this.#held.delete(keyOf(id))
    }
  }

  /**
   * Returns the workspace of a task, which is created if necessary.
   * @throws ShoalError `refused` if confidential files have no place.
   */
  async open(id: string, { temp_dir, is_confidential }: Placement): Promise<Workspace> {
    const link = join(await this.#create(id), 'temporary')
    const user = process.getuid!() === 0 ? users.first + userOffset(id) : null
    const found = await this.#temporaryOf(keyOf(id))
    if (found) return { dir: found, files: join(found, 'files'), user }
    const parent = temp_dir ?? (process.env.TMPDIR || '/var/tmp')
    if (is_confidential) await refuseUnprotected(parent)
    const dir = await fs.mkdtemp(join(parent, 'shoal-import-'))
    await fs.rm(link, { force: true })
    await fs.symlink(dir, link)
    const files = join(dir, 'files')
    await fs.chmod(dir, 0o711)
    await fs.mkdir(files, { mode: 0o700 })
    if (user !== null) await fs.chown(files, user, user)
    return { dir, files, user }
  }

  async saveSecrets(id: string, secrets: ImportSecrets): Promise<void> {
    const path = join(await this.#create(id), 'secrets.json')
    await fs.writeFile(path, JSON.stringify(secrets), { mode: 0o600, flush: true })
  }

  /** Returns the secrets of a task, or undefined if they are on another peer. */
  async secrets(id: string): Promise<ImportSecrets | undefined> {
    const path = join(this.#root, keyOf(id), 'secrets.json')
    return fs.readFile(path, 'utf8').then(JSON.parse, () => undefined)
  }

  /** Deletes the files of all tasks but those with these IDs. */
  async tidy(ids: readonly string[]): Promise<void> {
    const kept = new Set([...ids.map(keyOf), ...this.#held])
    // A task that starts during the listing is not among `ids`, and may have been recorded and released since.
    this.#tidying.add(kept)
    try {
      const keys = await fs.readdir(this.#root).catch(() => [])
      for (const key of keys) if (!kept.has(key)) await this.#remove(key)
    } finally {
      this.#tidying.delete(kept)
    }
  }

  /** Deletes the files of one task. */
  remove(id: string): Promise<void> {
    return this.#remove(keyOf(id))
  }

  async #remove(key: string): Promise<void> {
    const temporary = await this.#temporaryOf(key)
    if (temporary) await fs.rm(temporary, { recursive: true, force: true })
    await fs.rm(join(this.#root, key), { recursive: true, force: true })
  }

  /** A reboot may have emptied the temporary directory, and another user may then take the name. */
  async #temporaryOf(key: string): Promise<string | undefined> {
    const dir = await fs.readlink(join(this.#root, key, 'temporary')).catch(() => undefined)
    const found = dir === undefined ? undefined : await fs.lstat(dir).catch(() => undefined)
    return found?.isDirectory() && found.uid === process.getuid!() ? dir : undefined
  }

  async #create(id: string): Promise<string> {
    const dir = join(this.#root, keyOf(id))
    await fs.mkdir(dir, { recursive: true, mode: 0o700 })
    return dir
  }
}

/**
 * Stores an upload in a new file for the reader, with holes in place of zeros.
 * @throws ShoalError `no_space`; `too_large` beyond `bytesMax`; `bad_request` if it is empty.
 */
export async function storeUpload(
  input: AsyncIterable<Buffer>,
  { path, user, bytesMax }: { path: string; user: number | null; bytesMax: number | null },
): Promise<void> {
  await using file = await fs.open(path, 'wx', 0o600)
  let size = 0
  let checkedAt = Number.NEGATIVE_INFINITY
  for await (const part of input) {
    if (size + part.length - checkedAt >= checkedBytes) {
      checkedAt = size + part.length
      await refuseOverfull(path, checkedAt, bytesMax)
    }
    if (!part.equals(Buffer.alloc(part.length))) await writeAt(file, part, size)
    size += part.length
  }
  if (size === 0) throw new ShoalError('bad_request', 'the uploaded image is empty')
  await file.truncate(size)
  if (user !== null) await file.chown(user, user)
  // After a power failure, the task would take missing data for zeros.
  await file.sync()
}

async function writeAt(file: fs.FileHandle, bytes: Buffer, position: number): Promise<void> {
  for (let done = 0; done < bytes.length;)
    done += (await file.write(bytes, done, bytes.length - done, position + done)).bytesWritten
}

function keyOf(id: string): string {
  return hash('sha256', id).slice(0, 16)
}

function userOffset(id: string): number {
  return Number.parseInt(keyOf(id).slice(0, 8), 16) % users.count
}
