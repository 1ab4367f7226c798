// The minimum size of a disk. `disk add` and the demo check it before they create anything.
import { ShoalError } from './errors.ts'
import { formatSize } from './units.ts'

/** A smaller disk cannot hold a store (docs/internals/formats/store.md). */
const diskBytesMin = 8 * 2 ** 20

/**
 * Checks that a disk of `size` bytes can hold a store.
 * @throws ShoalError `bad_request` if it is too small.
 */
export function checkDiskSize(size: number): void {
  if (size >= diskBytesMin) return
  throw new ShoalError('bad_request', `a disk of ${size} bytes is too small`, {
    why: `a disk must be at least ${formatSize(diskBytesMin)}`,
    next: 'choose a larger size or another disk; shoal disk scan lists the block devices',
  })
}
