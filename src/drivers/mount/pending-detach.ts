// Remembers which volume was unmounted from a directory until it has been detached. The mount table
// no longer shows that, so an unmount whose detach failed could otherwise not be repeated. The records
// are in /run, and end with the machine's uptime.
import { createHash } from 'node:crypto'
import { readFile, rm, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { makeDir } from '../../common/os/make-dir.ts'

const recordDir = '/run/shoal/unmounting'

/** An attachment whose file system has been unmounted, but which has not been detached yet. */
export interface PendingDetach {
  volume: string
  generation: number
}

/** Records the attachment behind the mount at `dir`, which must be a canonical path. */
export async function setPendingDetach(dir: string, pending: PendingDetach): Promise<void> {
  await makeDir(recordDir)
  await writeFile(pathOf(dir), JSON.stringify(pending))
}

/** Returns the record for `dir`, or null. The attachment may have ended since. */
export function readPendingDetach(dir: string): Promise<PendingDetach | null> {
  return readFile(pathOf(dir), 'utf8')
    .then(JSON.parse)
    .catch(() => null)
}

/** Removes the record for `dir`, if there is one. */
export function clearPendingDetach(dir: string): Promise<void> {
  return rm(pathOf(dir), { force: true })
}

function pathOf(dir: string): string {
  return join(recordDir, createHash('sha256').update(dir).digest('hex').slice(0, 32))
}
