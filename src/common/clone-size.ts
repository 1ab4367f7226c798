// The rule for the size of a clone, which the plan of a cluster file checks too.
import { ShoalError } from './errors.ts'
import { formatSize } from './units.ts'

/** @throws ShoalError `refused` if `size` is less than that of the source. Both are bytes. */
export function refuseSmaller(source: string, size: number, sourceSize: number): void {
  if (size >= sourceSize) return
  throw new ShoalError('refused', `a clone of ${source} cannot be smaller than it`, {
    next: `choose a size of at least ${formatSize(sourceSize)}`,
    data: { size_min: sourceSize },
  })
}
