// disks.json: which disks this peer has. The data process writes it; one that it cannot read it leaves
// alone, and opens no disk. The cluster knows them, too, and each disk says itself which one it is: so a
// damaged list is made anew, and the data process finds the disks wherever they are by now.
import {
  closeSync,
  fsyncSync,
  linkSync,
  openSync,
  readFileSync,
  renameSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import type { Finding } from '../../cluster/health/status.ts'
import { fileVersion, parseFile } from './peer-file.ts'

export interface ListedDisk {
  disk_id: number
  path: string
}

export interface DiskListFault {
  path: string
  /** Without the path: events have room for short texts alone. */
  why: string
  /** What it says is lost; else it has to be left as it is. */
  isDamaged: boolean
  next: string
}

/** Why the list cannot be read; null: it can, or there is none. */
export function diskListFault(dir: string): DiskListFault | null {
  const path = join(dir, 'disks.json')
  const damaged = (why: string) => {
    const next =
      'wait, or restart the daemon: it is made anew once a leader answers and there is room'
    return { path, why, next, isDamaged: true }
  }
  try {
    const found = parseFile(readFileSync(path))
    if (found && found.version > fileVersion) return newer(path, found.version)
    return found && isList(found) ? null : damaged('it is damaged')
  } catch (thrown) {
    const { code, message } = thrown as NodeJS.ErrnoException
    if (code === 'ENOENT') return null
    const why = message.split(',')[0]!
    if (code === 'EIO') return damaged(why)
    return { path, why, next: 'let the user of the daemon read it', isDamaged: false }
  }
}

function newer(path: string, version: number): DiskListFault {
  const why = `it was written by a newer version of shoal (format ${version})`
  const next = 'install that version on this peer again, and restart the daemon'
  return { path, why, next, isDamaged: false }
}

/** For `status` on this peer. */
export function diskListFindings(dir: string): Finding[] {
  const fault = diskListFault(dir)
  if (!fault) return []
  const { path, why, next } = fault
  const message = `this peer cannot read its list of disks, ${path}: ${why}`
  return [{ health: 'error', code: 'disk_list_unread', message, next }]
}

/** As strict as the data process, which takes no field that it does not know. */
function isList(found: object): boolean {
  const { disks } = found as { disks?: unknown }
  return hasOnly(found, 'disks,version') && Array.isArray(disks) && disks.every(isLine)
}

function isLine(line: unknown): boolean {
  if (typeof line !== 'object' || line === null || !hasOnly(line, 'disk_id,path')) return false
  const { disk_id, path } = line as ListedDisk
  return Number.isSafeInteger(disk_id) && disk_id >= 0 && typeof path === 'string'
}

function hasOnly(found: object, names: string): boolean {
  return Object.keys(found).sort().join() === names
}

/**
 * Gives the name under which the damaged one is kept. IN ONE STEP: at no moment is there no list, to which
 * the data process would add as if the peer had no disk.
 */
export function replaceDiskList(path: string, disks: readonly ListedDisk[], nowMs: number): string {
  const made = `${path}.made`
  writeFileSync(made, JSON.stringify({ version: fileVersion, disks }, null, 2), { mode: 0o600 })
  sync(made)
  const kept = `${path}.damaged-${nowMs}`
  linkSync(path, kept)
  renameSync(made, path)
  sync(dirname(path))
  return kept
}

function sync(path: string): void {
  const file = openSync(path, 'r')
  try {
    fsyncSync(file)
  } finally {
    closeSync(file)
  }
}
