// Refuses a new disk whose storage is already in use, judging by the devices and files beneath its
// path. `Disks` calls it first. The data process then compares the contents, which also reveals the
// paths whose relation the kernel does not know, such as two sessions with one iSCSI target.

import { readFile } from 'node:fs/promises'
import { basename } from 'node:path'
import { blockBytes } from '../common/disk-size.ts'
import { ShoalError } from '../common/errors.ts'
import { findOverlap, type Layer } from '../common/os/device-stack.ts'
import { formatSize } from '../common/units.ts'

/** A serving disk of this peer, with the layers beneath it. */
export interface StackedDisk {
  id: number
  path: string
  layers: readonly Layer[]
}

/**
 * Matches the paths of the block devices through which volumes are attached, or their exports are
 * connected.
 */
const volumeDevice = /^\/dev\/(ublkb|nbd)\d/

/** Returns the layer beneath a disk that may be a Shoal volume, if there is one. */
export function findVolumeDevice(layers: readonly Layer[]): Layer | undefined {
  return layers.find(layer => volumeDevice.test(layer.path))
}

/**
 * Checks the logical sector size of the device at `path`, whose top layer is the first of `layers`.
 * @throws ShoalError `refused` if a store could not address its blocks.
 */
export async function checkSectorSize(
  path: string,
  [top]: readonly Layer[],
  sysfs = '/sys',
): Promise<void> {
  if (!top?.path.startsWith('/dev/')) return
  const read = (queue: string) =>
    readFile(`${sysfs}/class/block/${basename(top.path)}/${queue}/logical_block_size`, 'utf8')
  // A partition has the queue of its drive.
  const bytes = Number(
    await read('queue')
      .catch(() => read('../queue'))
      .catch(() => 0),
  )
  if (bytes <= blockBytes) return
  throw new ShoalError('refused', `${path} has sectors of ${formatSize(bytes)}`, {
    why: `Shoal needs logical sectors of at most ${formatSize(blockBytes)}`,
    next: 'format the drive with smaller sectors, as with "nvme format --lbaf", or choose another disk',
  })
}

/**
 * Checks the `layers` of a new disk at `path`.
 * @throws ShoalError `refused` if it may be stored on a volume, or overlaps one of `disks`.
 */
export function checkBacking(
  path: string,
  layers: readonly Layer[],
  disks: readonly StackedDisk[],
): void {
  const next = 'choose another disk: shoal disk scan'
  const volume = findVolumeDevice(layers)
  if (volume) {
    const why =
      `it is stored on ${volume.path}, and ublk and nbd devices may be Shoal volumes; ` +
      'a disk on a volume would wait for its own writes'
    throw new ShoalError('refused', `${path} cannot be a disk`, { why, next })
  }
  for (const disk of disks) {
    const shared = findOverlap(layers, disk.layers)
    if (!shared) continue
    throw new ShoalError('refused', `${path} overlaps disk ${disk.id} (${disk.path})`, {
      why: `both are stored on ${shared.path}, so they would overwrite each other`,
      next,
    })
  }
}
