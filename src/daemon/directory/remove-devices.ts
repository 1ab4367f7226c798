// Removes the devices of a stopped peer at system shutdown. They would otherwise wait for the next
// data process, and so would every program that scans block devices, such as LVM. The attachments
// remain, so the devices return at the next start.

import { ShoalError } from '../../common/errors.ts'
import { exists } from '../../common/os/exists.ts'
import type { PeerPaths } from '../../common/paths.ts'
import { native } from '../../native.ts'
import { DeviceLinks } from '../../ublk/links.ts'
import { isSystemStopping } from '../../ublk/unmount.ts'
import { DataProcess } from '../data-process/process.ts'
import { lockDirectory } from './lock.ts'

/**
 * Removes the devices and their links in `linkDir`, and returns the devices' paths. The caller must
 * hold the lock of the peer directory.
 * @throws ShoalError `conflict` if the data process is running; `io` if a removal fails.
 */
export async function removeDevices(paths: PeerPaths, linkDir?: string): Promise<string[]> {
  const { pid } = new DataProcess(paths)
  if (pid !== null) {
    throw new ShoalError('conflict', `the data process (${pid}) still serves the devices`, {
      next: 'start the daemon, then stop it cleanly',
    })
  }
  const removed = removeFromKernel(paths)
  const links = new DeviceLinks(linkDir ?? '/dev/shoal')
  for (const device of removed) await links.removeAll(device)
  return removed
}

function removeFromKernel(paths: PeerPaths): string[] {
  const addon = native()
  try {
    return addon.removeDevices(paths.deviceDir)
  } catch (thrown) {
    throw new ShoalError('io', `failed to remove the devices of ${paths.dir}`, {
      why: (thrown as Error).message,
    })
  }
}

/**
 * Implements `shoal daemon remove-devices`.
 * @throws ShoalError `refused` unless the system is shutting down or `force` is set; `conflict` if
 *   the peer is running; `io` if a removal fails.
 */
export async function removeDevicesOffline(paths: PeerPaths, force: boolean): Promise<string[]> {
  if (!force && !(await isSystemStopping())) {
    throw new ShoalError('refused', 'the system is not shutting down', {
      why: 'programs that use the devices would get I/O errors instead of waiting for the daemon',
      next: 'stop using the devices, then add --force',
    })
  }
  if (!(await exists(paths.deviceDir))) return []
  const lock = await lockDirectory(paths.dir)
  return removeDevices(paths).finally(() => lock.close())
}
