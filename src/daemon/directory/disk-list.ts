// Validates and replaces `disks.json`, the list of this peer's disks
// (docs/internals/formats/peer.md). The data process writes the file; if it cannot read it, it
// leaves it untouched and opens no disks. A corrupt list can be rebuilt from the cluster state,
// because each disk identifies itself and the data process finds it even under a new path.
import { link, open, readFile, rename, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import type { Loop, Loops } from '../../common/loop.ts'
import type { MachineFinding } from '../../common/machine-finding.ts'
import { fileVersion, parseFile } from './peer-file.ts'

const checkMs = 2_000

/** One entry of `disks.json`. */
export interface ListedDisk {
  disk_id: number
  path: string
}

/** Why `disks.json` cannot be read, and what the operator should do. */
export interface DiskListFault {
  path: string
  /** The cause. It omits the path, because event messages have a length limit. */
  why: string
  /** Whether the contents are lost. If not, the file must not be replaced. */
  isCorrupt: boolean
  next: string
}

/** Checks the list in peer directory `dir`. Returns null if it is valid or does not exist. */
export async function diskListFault(dir: string): Promise<DiskListFault | null> {
  const path = join(dir, 'disks.json')
  const corrupt = (why: string) => {
    const next =
      'wait, or restart the daemon; the list is rebuilt once a leader is reachable and there is free space'
    return { path, why, next, isCorrupt: true }
  }
  try {
    const found = parseFile(await readFile(path))
    if (found && found.version > fileVersion) return newerFormatFault(path, found.version)
    return found && isList(found) ? null : corrupt('it is corrupt')
  } catch (thrown) {
    const { code, message } = thrown as NodeJS.ErrnoException
    if (code === 'ENOENT') return null
    const why = message.split(',')[0]!
    if (code === 'EIO') return corrupt(why)
    return { path, why, next: 'give the daemon user read access to it', isCorrupt: false }
  }
}

/** Returns the ID under which the list in `dir` has the disk at `path`, if it does. */
export async function listedDiskAt(dir: string, path: string): Promise<number | undefined> {
  try {
    const { disks } = JSON.parse(await readFile(join(dir, 'disks.json'), 'utf8'))
    return (disks as ListedDisk[]).find(one => one.path === path)?.disk_id
  } catch {
    // There is no list yet, or `diskListFault` reports it.
    return undefined
  }
}

function newerFormatFault(path: string, version: number): DiskListFault {
  const why = `it was written by a newer version of shoal (format ${version})`
  const next = 'reinstall that version on this peer and restart the daemon'
  return { path, why, next, isCorrupt: false }
}

/** Checks the list in the background, so that this peer's report never waits for its system disk. */
export class DiskListWatch {
  readonly #dir: string
  #fault: DiskListFault | null = null

  constructor(dir: string) {
    this.#dir = dir
  }

  start(loops: Loops): Loop {
    const loop = loops.repeat('check the disk list', checkMs, () => this.check())
    loop.wake()
    return loop
  }

  async check(): Promise<void> {
    this.#fault = await diskListFault(this.#dir)
  }

  /** Returns the `disk_list_unread` finding if the last check could not read the list. */
  findings(): MachineFinding[] {
    if (!this.#fault) return []
    const { path, why, next } = this.#fault
    const message = `the daemon cannot read its disk list ${path}: ${why}`
    return [{ health: 'error', code: 'disk_list_unread', message, next }]
  }
}

/**
 * Returns whether `found` is a valid disk list. It is as strict as the data process, which rejects
 * unknown fields.
 */
function isList(found: object): boolean {
  const { disks } = found as { disks?: unknown }
  return hasOnly(found, 'disks,version') && Array.isArray(disks) && disks.every(isEntry)
}

function isEntry(entry: unknown): boolean {
  if (typeof entry !== 'object' || entry === null || !hasOnly(entry, 'disk_id,path')) return false
  const { disk_id, path } = entry as ListedDisk
  return Number.isSafeInteger(disk_id) && disk_id >= 0 && typeof path === 'string'
}

function hasOnly(found: object, names: string): boolean {
  return Object.keys(found).sort().join() === names
}

/**
 * Durably replaces the list, and returns the path under which the corrupt file is kept. The
 * replacement is atomic: if the file were absent even briefly, the data process could start a new
 * list as if the peer had no disks.
 */
export async function replaceDiskList(
  path: string,
  disks: readonly ListedDisk[],
  nowMs: number,
): Promise<string> {
  const temporary = `${path}.made`
  await writeFile(temporary, JSON.stringify({ version: fileVersion, disks }, null, 2), {
    mode: 0o600,
    flush: true,
  })
  const kept = `${path}.damaged-${nowMs}`
  await link(path, kept)
  await rename(temporary, path)
  const dir = await open(dirname(path))
  await dir.sync().finally(() => dir.close())
  return kept
}
