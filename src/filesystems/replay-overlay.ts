// Puts a writable overlay on a read-only device, so that the kernel can replay the journal of a snapshot.
// The overlay is a snapshot target of device-mapper whose writes stay in memory. The kernel removes it
// after its last unmount, so no process and no record belongs to it. `Mounter` calls this.
import { rm, truncate, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { ShoalError } from '../common/errors.ts'
import { makeDir } from '../common/os/make-dir.ts'
import { run } from './file-systems.ts'
import { mappingsOn, removalOf } from './mappings.ts'
import { deviceBytes, deviceNumber, overlayPrefix } from './mount-table.ts'

/**
 * The directory of the files that take the writes. It is in memory, so they leave no decrypted data on
 * a disk. systemd/59-shoal.rules names it too.
 */
const writesDir = '/run/shoal-snapshot-mounts'
const sectorBytes = 512
/** Chunks of 4 KiB, so that the write of a block reads nothing from the device. */
const chunkSectors = 8

/** Returns whether `device` has an overlay. */
export async function hasOverlay(device: string): Promise<boolean> {
  return (await overlayOn(device)) !== undefined
}

/**
 * Calls `mount` with the path of the overlay on `device`, which is created if necessary. The caller
 * holds the volume's lock.
 * @throws ShoalError `unsupported` if the overlay cannot be created; the errors of `mount`.
 */
export async function mountOverlay(
  device: string,
  mount: (overlay: string) => Promise<void>,
): Promise<void> {
  const overlay = (await overlayOn(device))?.path ?? (await createOverlay(device))
  try {
    await mount(overlay)
  } finally {
    await releaseOverlay(device)
  }
}

/** Lets the kernel remove the overlay on `device`, if there is one, as soon as it is not mounted. */
export async function releaseOverlay(device: string): Promise<void> {
  const overlay = await overlayOn(device)
  if (!overlay) return
  const [tool, ...args] = removalOf(overlay)
  await run(tool, args).catch(async thrown => {
    // The kernel may have carried out an earlier request meanwhile.
    if (await hasOverlay(device)) throw thrown
  })
}

async function overlayOn(device: string) {
  return (await mappingsOn(device)).find(one => one.path.startsWith(overlayPrefix))
}

async function createOverlay(device: string): Promise<string> {
  const [number, bytes] = [await deviceNumber(device), await deviceBytes(device)]
  if (number === null || bytes === null)
    throw new ShoalError('io', `${device} is no longer a block device`)
  const path = overlayPrefix + number.replace(':', '-')
  const file = join(writesDir, number)
  await makeDir(writesDir, 0o700)
  try {
    await writeFile(file, '', { mode: 0o600 })
    // The file is sparse, and has room for every block and for the index of the blocks.
    await truncate(file, 2 * bytes)
    const loop = (await run('losetup', ['--find', '--show', file])).trim()
    // The persistent format starts with a header, so that blkid finds no file system on the loop device.
    const table = `0 ${bytes / sectorBytes} snapshot ${number} ${loop} P ${chunkSectors}`
    await run('dmsetup', ['create', path.slice('/dev/mapper/'.length), '--table', table])
      // The kernel keeps a loop device that is in use until its last user has gone.
      .finally(() => run('losetup', ['--detach', loop]))
    return path
  } catch (thrown) {
    const { message, why } = thrown as ShoalError
    throw new ShoalError('unsupported', 'cannot create the overlay that replays a journal', {
      why: why ?? message,
      next: 'install dmsetup and the kernel modules dm-snapshot and loop, or mount a clone of the snapshot',
    })
  } finally {
    await rm(file, { force: true })
  }
}
