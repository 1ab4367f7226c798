// Determines whether the files in a directory are safe from someone who takes the drives of this machine.
// An import asks before it stores the data of an encrypted volume there.

import { readFile, statfs } from 'node:fs/promises'
import { basename } from 'node:path'
import { ShoalError } from '../common/errors.ts'
import { layersOf } from '../common/os/device-stack.ts'

/** TMPFS_MAGIC and RAMFS_MAGIC of statfs(2). */
const memoryTypes = [0x01021994, 0x858458f6]

/** Returns whether the existing directory `dir` is in memory, or on a device of dm-crypt. */
export async function isProtectedAtRest(dir: string): Promise<boolean> {
  if (memoryTypes.includes((await statfs(dir)).type)) return true
  for (const { path } of await layersOf(dir)) {
    const uuid = await readFile(`/sys/block/${basename(path)}/dm/uuid`, 'utf8').catch(() => '')
    // cryptsetup also creates the devices of dm-verity and dm-integrity, which do not encrypt.
    if (/^CRYPT-(LUKS|PLAIN)/.test(uuid)) return true
  }
  return false
}

/** @throws ShoalError `refused` unless the data of an encrypted volume may be stored in `dir`. */
export async function refuseUnprotected(dir: string): Promise<void> {
  if (await isProtectedAtRest(dir)) return
  throw new ShoalError('refused', `the image would be stored unencrypted in ${dir}`, {
    why: 'the volume is encrypted, but a download, an upload or a packed image needs a temporary file',
    next: 'name a directory on tmpfs or dm-crypt in TMPDIR; if the image is no secret, add --allow-unencrypted-files',
  })
}
