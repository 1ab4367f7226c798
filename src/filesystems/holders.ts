// Finds the mounts, swap areas and stacked devices that keep a device busy. The data process detects
// them with an exclusive open, which does not reveal the holder.
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { foreignMountsOf, processesUsing } from './mount-users.ts'

const run = promisify(execFile)
const lsblkTimeoutMs = 5_000

interface ListedDevice {
  path: string
  type: string
  mountpoints?: (string | null)[]
  children?: ListedDevice[]
}

/** Describes each holder of `device` or of its partitions, as far as they can be found. */
export async function findHolders(device: string): Promise<string[]> {
  const args = ['--json', '--tree', '-o', 'PATH,TYPE,MOUNTPOINTS', device]
  const listing = run('lsblk', args, { timeout: lsblkTimeoutMs })
  const own = await listing.then(({ stdout }) => holdersIn(stdout)).catch(() => [])
  // While the device is mounted here, most other namespaces have a copy that ends with that mount.
  return own.length > 0 ? own : foreignMountsOf(device)
}

/** Describes the holders of `device`, and the processes that have it open. This sends the device no I/O. */
export async function usersOfDevice(device: string): Promise<string[]> {
  return [...(await findHolders(device)), ...(await processesUsing(device))]
}

/** Extracts the holders from the `lsblk --json` output for one device. */
export function holdersIn(lsblkJson: string): string[] {
  const holdersOf = ({ path, mountpoints = [], children = [] }: ListedDevice): string[] => [
    ...mountpoints
      .filter(point => point !== null)
      .map(point => (point === '[SWAP]' ? `swap on ${path}` : `the mount at ${point}`)),
    ...children.flatMap(child => [
      ...(child.type === 'part' ? [] : [`${child.path} (${child.type})`]),
      ...holdersOf(child),
    ]),
  ]
  return (JSON.parse(lsblkJson).blockdevices as ListedDevice[]).flatMap(holdersOf)
}
