// Computes how many failure domains a PG table can lose without losing data. It examines the actual
// rows and not the policy's constraints. Capacity planning reports the result.
import { type CheckedPolicy, checkPolicies } from '../input/policy.ts'
import { type CheckedDisk, type CheckedTopology, checkTopology } from '../input/topology.ts'
import { HOLE } from '../limits.ts'
import type { Id, PgTable, Policy, Topology } from '../types.ts'

/**
 * For each level, the number of arbitrary domains that can fail at once without data loss. Disks on
 * one drive count as one.
 */
export interface Tolerance {
  readonly disk: number
  readonly peer: number
  readonly rack: number
  readonly zone: number
}

/**
 * Returns the failures that leave `needed` members of the weakest PG, by default those that have its data.
 * `table` must index the disks of `topology`.
 */
export function toleranceOf(
  topology: CheckedTopology,
  policy: CheckedPolicy,
  table: PgTable,
  needed = policy.width - policy.spare,
): Tolerance {
  const numbers = {
    disk: numberDomains(topology, disk => [disk.drive]),
    peer: numberDomains(topology, disk => [disk.peer]),
    rack: numberDomains(topology, disk => [disk.rack, disk.zone]),
    zone: numberDomains(topology, disk => [disk.zone]),
  }
  const worst = (domains: Uint16Array) => new WorstRow(table, domains, needed).failures()
  return {
    disk: worst(numbers.disk),
    peer: worst(numbers.peer),
    rack: worst(numbers.rack),
    zone: worst(numbers.zone),
  }
}

/**
 * Returns a function that gives the tolerance of a policy's rows, each of at most its width.
 * @throws PlacementError if the topology is invalid.
 */
export function toleranceIn(
  topology: Topology,
): (policy: Policy, rows: readonly (readonly Id[])[], needed?: number) => Tolerance {
  const checked = checkTopology(topology)
  return (unchecked, rows, needed) => {
    const [policy] = checkPolicies([unchecked])
    const { name, width } = policy
    const pgs = Math.max(1, rows.length)
    const slots = new Uint16Array(pgs * width).fill(HOLE)
    rows.forEach((row, pg) => {
      slots.set(
        row.map(id => checked.indexOf.get(id) ?? HOLE),
        pg * width,
      )
    })
    return toleranceOf(checked, policy, { name, pgs, width, disks: checked.ids, slots }, needed)
  }
}

/** Finds the row that tolerates the fewest failures at one level, without allocating per row. */
class WorstRow {
  readonly #table: PgTable
  readonly #domains: Uint16Array
  readonly #needed: number
  /**
   * Scratch space for one row: its domains, their member counts, and a histogram of those counts.
   */
  readonly #seen: Uint16Array
  readonly #members: Uint8Array
  readonly #histogram: Uint8Array

  constructor(table: PgTable, domains: Uint16Array, needed: number) {
    this.#table = table
    this.#domains = domains
    this.#needed = needed
    this.#seen = new Uint16Array(table.width)
    this.#members = new Uint8Array(table.width)
    this.#histogram = new Uint8Array(table.width + 1)
  }

  failures(): number {
    const { slots, width } = this.#table
    let min = Number.POSITIVE_INFINITY
    for (let first = 0; first < slots.length && min > 0; first += width) {
      min = Math.min(min, this.#failuresOf(first))
    }
    return min
  }

  /** Counts the domains that can fail, largest first, while `needed` members remain. */
  #failuresOf(first: number): number {
    let left = this.#countDomains(first)
    let failures = 0
    for (let members = this.#table.width; members > 0; members--) {
      for (let remaining = this.#histogram[members]; remaining > 0; remaining--) {
        left -= members
        if (left < this.#needed) return failures
        failures++
      }
    }
    return failures
  }

  /** Fills the scratch space for the row at `first`, and returns its member count. */
  #countDomains(first: number): number {
    const { slots, width } = this.#table
    let domainCount = 0
    let count = 0
    for (let at = first; at < first + width; at++) {
      if (slots[at] === HOLE) continue
      count++
      const domain = this.#domains[slots[at]]
      let index = 0
      while (index < domainCount && this.#seen[index] !== domain) index++
      if (index === domainCount) {
        this.#seen[domainCount] = domain
        this.#members[domainCount++] = 0
      }
      this.#members[index] += 1
    }
    this.#histogram.fill(0)
    for (let index = 0; index < domainCount; index++) this.#histogram[this.#members[index]] += 1
    return count
  }
}

/** Numbers the domains of one level. Disks are sorted, so a domain is a run of equal names. */
function numberDomains(
  topology: CheckedTopology,
  names: (disk: CheckedDisk) => readonly unknown[],
): Uint16Array {
  const numbers = new Uint16Array(topology.disks.length)
  for (let i = 1; i < numbers.length; i++) {
    const before = names(topology.disks[i - 1])
    const isSame = names(topology.disks[i]).every((name, at) => name === before[at])
    numbers[i] = numbers[i - 1] + (isSame ? 0 : 1)
  }
  return numbers
}
