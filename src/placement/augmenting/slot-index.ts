// An inverted index from each disk to its slots in the working table. The augmenting-path searches
// use it to enumerate a disk's PGs without scanning the table.
import type { WorkingTable } from '../assignment/working-table.ts'
import { HOLE } from '../limits.ts'

const END = -1

/**
 * One linked list of slots per disk. Entries are never removed, so a caller must check that a
 * listed slot still belongs to the disk.
 */
export class SlotIndex {
  readonly #head: Int32Array
  readonly #next: number[]
  readonly #slot: number[]

  /** Indexes the PGs in hash order, so that moves do not concentrate at one end of the table. */
  constructor(table: WorkingTable, order: Uint32Array) {
    this.#head = new Int32Array(table.tree.diskCount).fill(END)
    this.#next = []
    this.#slot = []
    for (const pg of order) {
      for (let at = pg * table.width; at < (pg + 1) * table.width; at++) {
        if (table.slots[at] !== HOLE) this.add(table.slots[at], at)
      }
    }
  }

  add(disk: number, at: number): void {
    this.#slot.push(at)
    this.#next.push(this.#head[disk])
    this.#head[disk] = this.#slot.length - 1
  }

  /** Returns a cursor to the first entry of `disk`. A cursor equals `end` after the last entry. */
  first(disk: number): number {
    return this.#head[disk]
  }

  next(cursor: number): number {
    return this.#next[cursor]
  }

  at(cursor: number): number {
    return this.#slot[cursor]
  }

  get end(): number {
    return END
  }
}
