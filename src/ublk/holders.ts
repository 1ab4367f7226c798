// Finds the mounts, swap areas and stacked devices that keep a device busy. The data process detects
// them with an exclusive open, which does not reveal the holder.
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'

const run = promisify(execFile)
const lsblkTimeoutMs = 5_000

interface ListedDevice {
  path: string
  type: string
  mountpoints?: (string | null)[]
  children?: ListedDevice[]
}

/** Describes each holder of `device` or of its partitions; none if `lsblk` fails. */
export async function findHolders(device: string): Promise<string[]> {
  const args = ['--json', '--tree', '-o', 'PATH,TYPE,MOUNTPOINTS', device]
  const listing = run('lsblk', args, { timeout: lsblkTimeoutMs })
  return listing.then(({ stdout }) => holdersIn(stdout)).catch(() => [])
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
