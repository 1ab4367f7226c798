// Finds the disks of this peer at a path, for `--if-absent`. The daemon does that, because a link such as one
// in /dev/disk/by-id can be resolved only on its own machine.
import { realpath } from 'node:fs/promises'
import { storesMax } from '../common/disk-size.ts'
import { partitionsOf } from '../common/drive-labels.ts'
import { responds, statDisk } from '../common/os/unresponsive.ts'
import type { ClusterState } from '../data/state.ts'
import type { DiskView } from './disk-view.ts'
import { ownPartitionsOf } from './divided-drive.ts'
import { requireAbsolute } from './path-checks.ts'
import { storeOfLog } from './store-labels.ts'

/** A failed disk does not count, because its path may lead to its replacement. */
const serviceStates = ['in', 'opening', 'draining']

/**
 * Returns those of this peer's disks that are in service at `path`, or into which Shoal has divided it.
 * With `isDivided`, the disks on any other partitions count too.
 */
export async function disksAtPath(
  own: readonly DiskView[],
  path: string,
  isDivided: boolean,
): Promise<DiskView[]> {
  const serving = own.filter(one => serviceStates.includes(one.state))
  const paths = await Promise.all(serving.map(one => resolve(one.path)))
  const device = await resolve(path)
  const at = (wanted: readonly string[]) => serving.filter((_, i) => wanted.includes(paths[i]!))
  const onPartitions = at(partitionsOf(device, storesMax))
  const countsPartitions =
    isDivided || (onPartitions.length > 0 && (await ownPartitionsOf(device).catch(() => null)))
  return [...at([device]), ...(countsPartitions ? onPartitions : [])]
}

/** Returns those of `disks` whose log device is at `log`, which has the label of their store. */
export async function disksWithLog(
  state: ClusterState,
  disks: readonly DiskView[],
  log: string,
): Promise<DiskView[]> {
  requireAbsolute(log)
  const stats = await statDisk(log)
  const store = stats?.isFile() || stats?.isBlockDevice() ? await storeOfLog(log) : null
  return disks.filter(({ id }) => state.disks.some(one => one.id === id && one.store === store))
}

async function resolve(link: string): Promise<string> {
  return (await responds(link)) ? realpath(link).catch(() => link) : link
}
