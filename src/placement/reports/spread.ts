// Measures how far a table deviates from the fair shares. Plans and capacity reports include the
// result.
import type { CheckedTopology } from '../input/topology.ts'
import { GRID } from '../limits.ts'
import type { Id, Spread } from '../types.ts'

/**
 * Returns the largest deviation, in slots, among the disks, the peers, the racks and the zones.
 * `loads` (members) and `shares` (grid units) are indexed by topology index.
 */
export function spreadOf(
  topology: CheckedTopology,
  loads: Int32Array,
  shares: Float64Array,
): Spread {
  const deviations = new Float64Array(loads.length)
  for (let i = 0; i < loads.length; i++) deviations[i] = loads[i] * GRID - shares[i]
  const { disks } = topology
  return {
    disk: largest(deviations) / GRID,
    peer:
      largestSum(
        deviations,
        i => disks[i].peer,
        i => disks[i].rack,
        i => disks[i].zone,
      ) / GRID,
    rack:
      largestSum(
        deviations,
        i => disks[i].rack,
        i => disks[i].zone,
      ) / GRID,
    zone: largestSum(deviations, i => disks[i].zone) / GRID,
  }
}

function largest(deviations: Float64Array): number {
  let max = 0
  for (const deviation of deviations) max = Math.max(max, Math.abs(deviation))
  return max
}

/** Returns the largest absolute sum of any domain. A domain's disks are contiguous. */
function largestSum(deviations: Float64Array, ...names: ((at: number) => Id)[]): number {
  let max = 0
  let sum = 0
  for (let i = 0; i < deviations.length; i++) {
    if (i > 0 && names.some(name => name(i) !== name(i - 1))) {
      max = Math.max(max, Math.abs(sum))
      sum = 0
    }
    sum += deviations[i]
  }
  return Math.max(max, Math.abs(sum))
}
