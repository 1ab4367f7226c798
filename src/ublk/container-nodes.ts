// Ends the access that containers have to a detached volume. The kernel gives the lowest free number to the
// next device, so that access would soon lead to another volume (docs/internals/clients.md).
import { constants } from 'node:fs'
import { lstat, open, readdir, readlink, realpath, stat, unlink } from 'node:fs/promises'
import { basename } from 'node:path'
import { ShoalError } from '../common/errors.ts'
import { native } from '../native.ts'

/** Returns the numbers of the volume's device at `path` and of its partitions, if there is one. */
export async function deviceNumbers(path: string): Promise<number[]> {
  const name = basename(await realpath(path).catch(() => ''))
  if (!/^(ublkb|nbd)\d+$/.test(name)) return []
  const entries = await readdir(`/sys/class/block/${name}`).catch(() => [])
  const names = [name, ...entries.filter(one => one.startsWith(`${name}p`))]
  const found = await Promise.all(names.map(one => stat(`/dev/${one}`).catch(() => null)))
  return found.flatMap(one => (one?.isBlockDevice() ? [one.rdev] : []))
}

/**
 * Denies these device numbers to the control groups that were granted them, and deletes their files in the
 * private `/dev` of each other mount namespace.
 * @throws ShoalError `io` if a control group cannot be changed.
 */
export async function revokeFromContainers(numbers: number[]): Promise<void> {
  if (numbers.length === 0) return
  const seen = new Set([await readlink('/proc/self/ns/mnt')])
  const kernelDev = (await stat('/dev')).dev
  for (const pid of (await readdir('/proc')).filter(name => /^\d+$/.test(name))) {
    const namespace = await readlink(`/proc/${pid}/ns/mnt`).catch(() => null)
    if (namespace === null || seen.has(namespace)) continue
    // If this process has just exited, the next one of its namespace is tried.
    if (await removeBelow(`/proc/${pid}/root/dev`, numbers, kernelDev, depthMax))
      seen.add(namespace)
  }
  for (const number of numbers) await revokeNumber(number)
}

/** `number` has the layout of makedev(3). */
async function revokeNumber(number: number): Promise<void> {
  const [major, minor] = [(number >>> 8) & 0xfff, (number & 0xff) | ((number >>> 12) & 0xfff00)]
  try {
    await native().revokeDevice(major, minor)
  } catch (thrown) {
    // A daemon that is confined itself, as in a user namespace, cannot inspect other containers.
    if (/not permitted|Permission denied|Read-only/.test(`${thrown}`)) return
    const message = `the volume is detached, but a container may keep access to device ${major}:${minor}`
    throw new ShoalError('io', message, {
      why: (thrown as Error).message,
      next: 'restart that container before you attach another volume',
    })
  }
}

/** Deep enough for `/dev/disk/by-id/NAME`. */
const depthMax = 3

/**
 * Returns whether the directory could be read. The container can change it meanwhile, so every path goes
 * through the descriptor of its directory, and no symbolic link is followed.
 */
async function removeBelow(
  path: string,
  numbers: number[],
  kernelDev: number,
  depth: number,
): Promise<boolean> {
  const flags = constants.O_RDONLY | constants.O_DIRECTORY | constants.O_NOFOLLOW
  const handle = await open(path, flags).catch(() => null)
  if (handle === null) return false
  try {
    // The kernel itself maintains the host's /dev, which some containers share.
    if ((await handle.stat()).dev === kernelDev) return true
    const dir = `/proc/self/fd/${handle.fd}`
    for (const entry of await readdir(dir, { withFileTypes: true }).catch(() => [])) {
      const child = `${dir}/${entry.name}`
      if (entry.isDirectory()) {
        if (depth > 1 && !otherFileSystems.includes(entry.name))
          await removeBelow(child, numbers, kernelDev, depth - 1)
        continue
      }
      const found = await lstat(child).catch(() => null)
      if (found?.isBlockDevice() && numbers.includes(found.rdev))
        await unlink(child).catch(() => null)
    }
    return true
  } finally {
    await handle.close()
  }
}

/** The directories below `/dev` that hold no block devices, but may have many other files. */
const otherFileSystems = ['shm', 'pts', 'mqueue', 'hugepages']
