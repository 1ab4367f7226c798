// Grows a mounted file system after its volume was resized. `shoal volume resize` and the daemon's watch of
// the mounts call this. File systems that the operator mounted by hand are left alone.
import * as fileSystems from '../../filesystems/file-systems.ts'
import { withLock } from '../../filesystems/lock.ts'
import { deviceNumber, type MountEntry, ownMounts } from '../../filesystems/mount-table.ts'

/** The device of a volume. */
interface Device {
  volume: string
  path: string
  state: string
}

/** With `isAnyMount`, a file system counts even if Shoal has not mounted it. */
interface Scope {
  isAnyMount?: boolean
}

/** Returns the writable ext4 or XFS file system that Shoal has mounted from `device`, if any. */
export async function growableMount(
  device: Device,
  { isAnyMount }: Scope = {},
): Promise<MountEntry | undefined> {
  if (device.state === 'fenced') return undefined
  const number = await deviceNumber(device.path)
  const mounts = (await ownMounts()).filter(
    one => one.device === number && !one.isReadOnly && fileSystems.isFileSystemType(one.type),
  )
  if (isAnyMount || mounts.length === 0) return mounts[0]
  const marked = await fileSystems.markedDirs()
  return mounts.find(one => marked.includes(one.dir))
}

/**
 * Grows the `growableMount` of `device` to the current size of the device. Idempotent.
 * @throws ShoalError `denied` unless running as root; `io` or `no_space` if the tool fails.
 */
export async function growMounted(device: Device, scope: Scope = {}): Promise<void> {
  if (!(await growableMount(device, scope))) return
  await withLock(device.volume, async () => {
    const mounted = await growableMount(device, scope)
    if (mounted) await fileSystems.grow(device.path, mounted.dir, mounted.type)
  })
}
