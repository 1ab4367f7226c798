// Finds augmenting paths that cause no extra data movement, by changing which member a PG gives up.
// `resolveChains` runs it before the more expensive searches.
import type { DiskSampler } from '../assignment/disk-sampler.ts'
import type { WorkingTable } from '../assignment/working-table.ts'
import { HOLE, TRANSFER_CHECKS_MAX, TRANSFER_DISKS_MAX } from '../limits.ts'
import type { SlotIndex } from './slot-index.ts'
import { applySteps, type Step } from './step.ts'

const NONE = -1

/**
 * Relieves overfull disks none of whose PGs may move to an underfull disk. If a PG on the overfull
 * disk X lost member H in this plan, X can leave it instead and H can return. The surplus is then
 * on H, which may have a PG that can move.
 *
 * The search is breadth-first, so it finds the shortest path. In total a path moves one member,
 * which had to move anyway.
 */
export class SurplusTransfer {
  readonly #table: WorkingTable
  readonly #sampler: DiskSampler
  readonly #index: SlotIndex
  readonly #seen: Int32Array
  readonly #stepTo: Step[]
  #search = 0
  #checksLeft = TRANSFER_CHECKS_MAX

  constructor(table: WorkingTable, sampler: DiskSampler, index: SlotIndex) {
    this.#table = table
    this.#sampler = sampler
    this.#index = index
    this.#seen = new Int32Array(table.tree.diskCount)
    this.#stepTo = new Array(table.tree.diskCount)
  }

  run(): void {
    for (let disk = 0; disk < this.#table.tree.diskCount; disk++) {
      while (this.#table.isOverfull(disk) && this.#checksLeft > 0 && this.#relieve(disk));
    }
  }

  #relieve(disk: number): boolean {
    const queue = [disk]
    this.#search += 1
    this.#seen[disk] = this.#search
    for (let i = 0; i < queue.length && i < TRANSFER_DISKS_MAX; i++) {
      const last = this.#visit(queue[i], queue)
      if (last !== undefined) return this.#applyPath(disk, last)
    }
    return false
  }

  /**
   * Returns the step that ends the path at `disk`. If none does, queues the disks that could take
   * over its surplus.
   */
  #visit(disk: number, queue: number[]): Step | undefined {
    const { slots, width } = this.#table
    const index = this.#index
    for (let cursor = index.first(disk); cursor !== index.end; cursor = index.next(cursor)) {
      const at = index.at(cursor)
      if (slots[at] !== disk) continue
      this.#checksLeft -= 1
      const pg = Math.floor(at / width)
      const to = this.#sampler.findUnderfull(pg, at)
      if (to !== NONE) return { at, to }
      this.#queueOriginalMembers(pg, at, queue)
    }
    return undefined
  }

  #queueOriginalMembers(pg: number, at: number, queue: number[]): void {
    const { base, slots, width } = this.#table
    for (let slot = pg * width; slot < (pg + 1) * width; slot++) {
      const original = base[slot]
      if (original === HOLE || original === slots[slot] || this.#seen[original] === this.#search)
        continue
      if (!this.#table.hasRoom(pg, original, at)) continue
      this.#seen[original] = this.#search
      this.#stepTo[original] = { at, to: original }
      queue.push(original)
    }
  }

  #applyPath(start: number, last: Step): boolean {
    const steps = [last]
    for (let disk = this.#table.slots[last.at]; disk !== start;) {
      const step = this.#stepTo[disk]
      steps.push(step)
      disk = this.#table.slots[step.at]
    }
    if (applySteps(this.#table, steps) >= 0) return false
    for (const { at, to } of steps) this.#index.add(to, at)
    return true
  }
}
