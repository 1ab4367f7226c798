// Decides whether the size of a volume is so large that it may be a typo. The command line and the
// console then ask before they resize it. The API does not, because drivers overcommit on purpose.
import { formatSize } from './units.ts'

/** The ratio of the space that a thick volume reserves to its size. The excess is for its index. */
export const reservedRatio = 1.03

/** The bytes of a policy, without redundancy. They are null if its disks have not reported them. */
export interface PolicySpace {
  name: string
  used: number | null
  available: number | null
}

/** Returns a phrase for a warning if a volume of `size` bytes could never be filled, or else null. */
export function describeOversize(
  size: number,
  { name, used, available }: PolicySpace,
): string | null {
  if (available === null || size <= (used ?? 0) + available) return null
  return `more than the ${formatSize((used ?? 0) + available)} that policy ${name} can hold`
}
