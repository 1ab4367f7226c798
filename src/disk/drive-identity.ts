// Finds the model and serial number of the drive under a disk, through partitions, device-mapper
// targets and file systems. `DiskHealthMonitor` records them in the cluster state.
import { readFile, stat } from 'node:fs/promises'
import { responds, runBounded } from '../common/os/unresponsive.ts'

/** What is printed on a drive's label. The values of several drives are joined with commas. */
export interface DriveIdentity {
  model: string
  serial: string
}

const timeoutMs = 30_000
const textLengthMax = 255

/** Returns the identity of the drives that hold `path`, or null if it cannot be determined. */
export async function identifyDrive(path: string): Promise<DriveIdentity | null> {
  if (!(await responds(path))) return null
  try {
    const stats = await stat(path, { bigint: true })
    const device = await deviceName(stats.isBlockDevice() ? stats.rdev : stats.dev)
    const args = ['--json', '--list', '--inverse', '-o', 'TYPE,MODEL,SERIAL', `/dev/${device}`]
    const ending = await runBounded('lsblk', args, timeoutMs)
    return typeof ending === 'string' ? null : parseDriveIdentity(ending.stdout)
  } catch {
    // A file on tmpfs, ZFS or in a container has no visible block device.
    return null
  }
}

/** Returns `MAJOR:MINOR` for a device number, which is encoded as in glibc's `makedev`. */
export function majorAndMinor(number: bigint): string {
  const major = (number >> 8n) & 0xfffn
  const minor = (number & 0xffn) | ((number >> 12n) & 0xffffff00n)
  return `${major}:${minor}`
}

/** Looks up the kernel's name for a device number. */
async function deviceName(number: bigint): Promise<string> {
  const uevent = await readFile(`/sys/dev/block/${majorAndMinor(number)}/uevent`, 'utf8')
  return /^DEVNAME=(.+)$/m.exec(uevent)![1]!
}

/** Interprets the output of `lsblk --json --list --inverse`. */
export function parseDriveIdentity(text: string): DriveIdentity | null {
  type Device = Record<'type' | 'model' | 'serial', string | null>
  const { blockdevices } = JSON.parse(text) as { blockdevices: Device[] }
  const drives = blockdevices.filter(one => one.type === 'disk')
  const all = (field: keyof DriveIdentity) => {
    const values = drives.map(one => one[field]?.replace(/[^ -~]/g, '').trim()).filter(Boolean)
    return [...new Set(values)].join(', ').slice(0, textLengthMax)
  }
  const identity = { model: all('model'), serial: all('serial') }
  return identity.model || identity.serial ? identity : null
}
