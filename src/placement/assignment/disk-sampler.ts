// Chooses the destination disk for one member. The choice is pseudo-random but fully determined by
// the seed. Hole filling, direct moves and surplus transfer all use it.
import { below, mix32 } from '../hash.ts'
import { DRAWS_MAX } from '../limits.ts'
import type { WorkingTable } from './working-table.ts'

/**
 * Samples disks with a probability proportional to their deficit, so that the members of one disk
 * spread over all the others. If the constraints reject every sample, it searches exhaustively.
 */
export class DiskSampler {
  readonly #table: WorkingTable
  readonly #seed: number
  #draws = 0

  constructor(table: WorkingTable, seed: number) {
    this.#table = table
    this.#seed = seed
  }

  /**
   * Returns an underfull disk below `node` that may join the PG in place of slot `leaving`, or -1.
   */
  sampleUnderfull(pg: number, leaving: number, node: number): number {
    const table = this.#table
    const first = table.tree.diskFirst[node]
    const end = table.tree.diskEnd[node]
    const before = table.deficits.before(first)
    const deficit = table.deficits.before(end) - before
    if (deficit === 0) return -1
    for (let draw = 0; draw < DRAWS_MAX; draw++) {
      const disk = table.deficits.find(before + below(this.#nextHash(pg), deficit))
      if (table.hasRoom(pg, disk, leaving)) return disk
    }
    return this.#scanUnits(pg, leaving, end, before)
  }

  /**
   * Finds a disk below its target that can take a member of `pg`, by scanning all disks instead of
   * sampling. That suits a table in which few disks are below their target.
   */
  findUnderfull(pg: number, leaving: number): number {
    return this.#scanUnits(pg, leaving, this.#table.tree.diskCount, 0)
  }

  /**
   * Returns the allowed disk with the largest deficit, even an overfull one; -1 if none is allowed.
   */
  findAllowed(pg: number): number {
    const table = this.#table
    const diskCount = table.tree.diskCount
    if (diskCount === 0) return -1
    const start = below(this.#nextHash(pg), diskCount)
    let best = -1
    for (let i = 0; i < diskCount; i++) {
      const disk = start + i < diskCount ? start + i : start + i - diskCount
      if (best >= 0 && table.deficit(disk) <= table.deficit(best)) continue
      if (table.hasRoom(pg, disk, -1)) best = disk
    }
    return best
  }

  /**
   * Scans the underfull disks unit by unit, since the constraints allow all disks of a unit or
   * none.
   */
  #scanUnits(pg: number, leaving: number, end: number, before: number): number {
    const { deficits, tree, unit } = this.#table
    const all = deficits.before(end)
    for (let rank = before; rank < all;) {
      const disk = deficits.find(rank)
      const unitEnd = Math.min(tree.diskEnd[unit[disk]], end)
      const passed = deficits.before(unitEnd)
      if (this.#table.hasRoom(pg, disk, leaving)) {
        return deficits.find(rank + below(this.#nextHash(pg), passed - rank))
      }
      rank = passed
    }
    return -1
  }

  #nextHash(pg: number): number {
    this.#draws += 1
    return mix32(this.#seed ^ Math.imul(pg + 1, 0x9e3779b1) ^ Math.imul(this.#draws, 0x85ebca6b))
  }
}
