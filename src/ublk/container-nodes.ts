// Deletes the device files that containers have of a detached volume. The kernel gives the lowest free
// number to the next device, so such a file would soon lead to another volume (docs/internals/clients.md).
import { constants } from 'node:fs'
import { lstat, open, readdir, readlink, stat, unlink } from 'node:fs/promises'

/** Returns the number of the block device at `path`, or null if there is none. */
export async function deviceNumber(path: string): Promise<number | null> {
  const found = await stat(path).catch(() => null)
  return found?.isBlockDevice() ? found.rdev : null
}

/** Deletes the files with this device number in the private `/dev` of each other mount namespace. */
export async function removeContainerNodes(number: number | null): Promise<void> {
  if (number === null) return
  const seen = new Set([await readlink('/proc/self/ns/mnt')])
  const kernelDev = (await stat('/dev')).dev
  for (const pid of (await readdir('/proc')).filter(name => /^\d+$/.test(name))) {
    const namespace = await readlink(`/proc/${pid}/ns/mnt`).catch(() => null)
    if (namespace === null || seen.has(namespace)) continue
    // If this process has just exited, the next one of its namespace is tried.
    if (await removeBelow(`/proc/${pid}/root/dev`, number, kernelDev, depthMax)) seen.add(namespace)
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
  number: number,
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
          await removeBelow(child, number, kernelDev, depth - 1)
        continue
      }
      const found = await lstat(child).catch(() => null)
      if (found?.isBlockDevice() && found.rdev === number) await unlink(child).catch(() => null)
    }
    return true
  } finally {
    await handle.close()
  }
}

/** The directories below `/dev` that hold no block devices, but may have many other files. */
const otherFileSystems = ['shm', 'pts', 'mqueue', 'hugepages']
