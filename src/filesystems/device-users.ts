// Records the users of a device that do not have it open, so that the kernel does not know them: a raw
// volume that is staged for a pod, or a domain that is about to start. A driver detaches a device only
// if it has no such user left. The records are in /run, and callers hold the volume's lock (lock.ts).
import { createHash } from 'node:crypto'
import { readdir, rm, writeFile } from 'node:fs/promises'
import { basename, join } from 'node:path'
import { makeDir } from '../common/os/make-dir.ts'
import { deviceNumber, ownMounts } from './mount-table.ts'

/**
 * The directory that records who uses a device. It has a directory for each volume, with an empty
 * file `GENERATION.USER` for each user.
 */
const usersRoot = '/run/shoal/users'

/** An attachment of a volume or snapshot on this machine. */
export interface Attachment {
  volume: string
  generation: number
}

/** Records a user of the attachment. `user` is any text that identifies it. Idempotent. */
export async function addUser({ volume, generation }: Attachment, user: string): Promise<void> {
  await makeDir(join(usersRoot, volume))
  await writeFile(join(usersRoot, volume, `${generation}.${hashOf(user)}`), '')
}

/** Removes the record of a user, if there is one. */
export async function removeUser({ volume, generation }: Attachment, user: string): Promise<void> {
  await rm(join(usersRoot, volume, `${generation}.${hashOf(user)}`), { force: true })
  if ((await recordsOf(volume)).length === 0) await forgetUsers(volume)
}

/** Removes all records of a volume. Call it before a new attachment, whose generation may repeat. */
export function forgetUsers(volume: string): Promise<void> {
  return rm(join(usersRoot, volume), { recursive: true, force: true })
}

/** Returns whether the attachment has a recorded user. Those of earlier attachments do not count. */
export async function hasUsers({ volume, generation }: Attachment): Promise<boolean> {
  return (await recordsOf(volume)).some(name => name.startsWith(`${generation}.`))
}

/** Returns whether the node of the block device at `path` is bound to another path, as it is for a pod. */
export async function isNodeBound(path: string): Promise<boolean> {
  const number = await deviceNumber(path)
  if (number === null) return false
  for (const { root, dir } of await ownMounts())
    if (root === `/${basename(path)}` && dir !== path && (await deviceNumber(dir)) === number)
      return true
  return false
}

function recordsOf(volume: string): Promise<string[]> {
  return readdir(join(usersRoot, volume)).catch(error => {
    if (error.code === 'ENOENT') return []
    throw error
  })
}

function hashOf(user: string): string {
  return createHash('sha256').update(user).digest('hex').slice(0, 32)
}
