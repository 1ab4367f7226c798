// The size limits of a disk. `disk add` and the demo check them before they create anything.
import { ShoalError } from './errors.ts'
import { formatSize } from './units.ts'

/** The smallest disk that can hold a store (docs/internals/formats/store.md). */
const diskBytesMin = 8 * 2 ** 20
const diskBytesMax = 256 * 2 ** 40

/** The unit in which a store reads and writes, past the page cache. */
export const blockBytes = 4096

/** The most disks into which a drive can be divided. */
export const storesMax = 16

/**
 * Checks that a disk of `size` bytes can hold a store.
 * @throws ShoalError `bad_request` if it is too small or too large.
 */
export function checkDiskSize(size: number): void {
  if (size > diskBytesMax) {
    throw new ShoalError('bad_request', `a disk of ${formatSize(size)} is too large`, {
      why: `a disk must be at most ${formatSize(diskBytesMax)}`,
      next: 'divide it into partitions, and add each of them',
    })
  }
  if (size >= diskBytesMin) return
  throw new ShoalError('bad_request', `a disk of ${size} bytes is too small`, {
    why: `a disk must be at least ${formatSize(diskBytesMin)}`,
    next: 'choose a larger size or another disk; shoal disk scan lists the block devices',
  })
}

/**
 * Returns whether a disk or a cache of `size` bytes satisfies a request for `wanted` bytes. It uses only the
 * whole blocks of its file, and may have grown since.
 */
export function hasDiskSize(size: number, wanted: number | null): boolean {
  return wanted === null || size > wanted - blockBytes
}
