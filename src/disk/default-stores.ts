// Decides into how many disks `shoal disk add` divides a drive without `--stores`. Each disk has one
// thread, which a fast drive outruns, but several take more processor time than one
// (docs/internals/lanes.md).
import { availableParallelism } from 'node:os'
import type { DiskClass } from '../data/state.ts'
import { listBlockDevices } from './lsblk.ts'
import { canDivide, sizeOfWholeDrive } from './partitioning.ts'
import { classOfPath } from './path-checks.ts'

/** A smaller server needs its cores for the I/O threads and the clients. */
const coresMin = 8
/** Beyond this, each disk's batches are too small to gain from another core. */
const defaultStoresMax = 4
const storeBytesMin = 64 * 2 ** 30

/** A server's cores, and its NVMe drives, whether or not they are disks yet. */
export interface Server {
  cores: number
  fastDrives: number
}

/**
 * Returns the number of disks for an NVMe drive of `driveBytes`. The drives share half of the cores
 * equally, so the order in which they are added does not matter.
 */
export function storesFor(driveBytes: number, { cores, fastDrives }: Server): number {
  if (cores < coresMin) return 1
  const byCores = Math.floor(cores / 2 / Math.max(1, fastDrives))
  const bySize = Math.floor(driveBytes / storeBytesMin)
  return Math.max(1, Math.min(byCores, bySize, defaultStoresMax))
}

/**
 * Returns the number of disks for what is at `path` on this machine. It is 1 unless that is a whole
 * NVMe drive which can be partitioned. A null `diskClass` is detected.
 */
export async function defaultStores(path: string, diskClass: DiskClass | null): Promise<number> {
  const driveBytes = await sizeOfWholeDrive(path)
  if (driveBytes === null || (diskClass ?? (await classOfPath(path))) !== 'nvme') return 1
  const devices = await listBlockDevices().catch(() => [])
  const fastDrives = devices.filter(one => one.type === 'disk' && one.class === 'nvme').length
  const count = storesFor(driveBytes, { cores: availableParallelism(), fastDrives })
  return count > 1 && (await canDivide()) ? count : 1
}
