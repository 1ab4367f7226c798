// Balances reads across disks by choosing the preferred reader of every replicated PG, which is the
// member at position 0 (docs/internals/placement.md, step 9). Replicas are interchangeable, so
// reordering a row moves no data.
import { HOLE, READER_CHECKS_MAX } from '../limits.ts'
import { DISK } from '../tree/policy-tree.ts'
import type { WorkingTable } from './working-table.ts'

/**
 * Makes each disk the preferred reader of (its members / members per PG) PGs, rounded down or up.
 * An existing reader is kept where the counts allow it.
 */
export function balanceReaders(table: WorkingTable, order: Uint32Array): void {
  const { membersPerPg } = table.tree
  if (membersPerPg === 0) return
  const readers = new ReadBalancer(table, order)
  // This is also needed with a single member, which may follow the hole of a departed one.
  readers.choose()
  if (membersPerPg > 1) readers.balance()
}

class ReadBalancer {
  readonly #table: WorkingTable
  readonly #order: Uint32Array
  readonly #count: Int32Array
  readonly #low: Int32Array
  readonly #high: Int32Array
  /** Linked lists of the PGs for which each disk is the reader. */
  readonly #head: Int32Array
  readonly #next: Int32Array
  readonly #seen: Int32Array
  #search = 0
  #checksLeft = READER_CHECKS_MAX

  constructor(table: WorkingTable, order: Uint32Array) {
    this.#table = table
    this.#order = order
    const { diskCount, membersPerPg } = table.tree
    this.#count = new Int32Array(diskCount)
    const loads = table.load.subarray(table.tree.levelFirst[DISK])
    this.#low = Int32Array.from(loads, load => Math.floor(load / membersPerPg))
    this.#high = Int32Array.from(loads, load => Math.ceil(load / membersPerPg))
    this.#head = new Int32Array(diskCount).fill(-1)
    this.#next = new Int32Array(table.pgs).fill(-1)
    this.#seen = new Int32Array(diskCount)
  }

  /**
   * Keeps existing readers. A PG that lost its reader gets the member furthest below its read
   * share.
   */
  choose(): void {
    const { slots, base, width } = this.#table
    const unassigned: number[] = []
    for (const pg of this.#order) {
      const first = pg * width
      if (slots[first] !== HOLE && slots[first] === base[first]) this.#count[slots[first]] += 1
      else unassigned.push(pg)
    }
    for (const pg of unassigned) {
      const at = this.#leastLoadedSlot(pg)
      if (at < 0) continue
      this.#swap(pg, at)
      this.#count[slots[pg * width]] += 1
    }
  }

  balance(): void {
    const { slots, width, tree } = this.#table
    for (const pg of this.#order) {
      const reader = slots[pg * width]
      if (reader !== HOLE) this.#push(reader, pg)
    }
    for (let disk = 0; disk < tree.diskCount; disk++) {
      while (this.#count[disk] > this.#high[disk] && this.#transferFrom(disk));
    }
    this.#serveStarved()
  }

  /**
   * Raises the disks that are below their lower bound, by searching from the disks above theirs.
   */
  #serveStarved(): void {
    const { diskCount } = this.#table.tree
    for (let round = 0; round < 4; round++) {
      let starved = 0
      for (let disk = 0; disk < diskCount; disk++) {
        starved += Math.max(0, this.#low[disk] - this.#count[disk])
      }
      if (starved === 0) return
      for (let disk = 0; disk < diskCount && starved > 0; disk++) {
        while (this.#count[disk] > this.#low[disk] && starved > 0) {
          if (!this.#transferFrom(disk, true)) break
          starved--
        }
      }
    }
  }

  #leastLoadedSlot(pg: number): number {
    const { slots, width, tree, load } = this.#table
    const diskBase = tree.levelFirst[DISK]
    let best = -1
    let bestDeficit = 0
    for (let at = pg * width; at < (pg + 1) * width; at++) {
      const disk = slots[at]
      if (disk === HOLE) continue
      const deficit = load[diskBase + disk] - this.#count[disk] * tree.membersPerPg
      if (best >= 0 && deficit <= bestDeficit) continue
      best = at
      bestDeficit = deficit
    }
    return best
  }

  /**
   * Transfers one reader role away from `from`, along the shortest path to a disk with room for it.
   */
  #transferFrom(from: number, toStarved = false): boolean {
    const reachedVia = new Map<number, number>()
    const queue = [from]
    this.#search += 1
    this.#seen[from] = this.#search
    for (let i = 0; i < queue.length; i++) {
      for (let pg = this.#head[queue[i]]; pg >= 0; pg = this.#next[pg]) {
        const end = this.#visitRow(pg, queue, reachedVia, toStarved)
        if (end < 0) continue
        this.#applyPath(from, end, reachedVia)
        return true
      }
      if (this.#checksLeft <= 0) return false
    }
    return false
  }

  #visitRow(
    pg: number,
    queue: number[],
    reachedVia: Map<number, number>,
    toStarved: boolean,
  ): number {
    const { slots, width } = this.#table
    this.#checksLeft -= width
    for (let at = pg * width + 1; at < (pg + 1) * width; at++) {
      const disk = slots[at]
      if (disk === HOLE || this.#seen[disk] === this.#search) continue
      this.#seen[disk] = this.#search
      reachedVia.set(disk, pg)
      const bound = toStarved ? this.#low[disk] : this.#high[disk]
      if (this.#count[disk] < bound) return disk
      queue.push(disk)
    }
    return -1
  }

  /** Applies the path from its end, so that each step reads the PG's reader before replacing it. */
  #applyPath(from: number, end: number, reachedVia: Map<number, number>): void {
    const { slots, width } = this.#table
    this.#count[end] += 1
    this.#count[from] -= 1
    for (let disk = end; disk !== from; ) {
      const pg = reachedVia.get(disk) as number
      const reader = slots[pg * width]
      this.#unlink(reader, pg)
      this.#swap(pg, slots.indexOf(disk, pg * width))
      this.#push(disk, pg)
      disk = reader
    }
  }

  #swap(pg: number, at: number): void {
    const { slots, width } = this.#table
    const first = pg * width
    const reader = slots[at]
    slots[at] = slots[first]
    slots[first] = reader
  }

  #push(disk: number, pg: number): void {
    this.#next[pg] = this.#head[disk]
    this.#head[disk] = pg
  }

  #unlink(disk: number, pg: number): void {
    let before = -1
    for (let at = this.#head[disk]; at !== pg; at = this.#next[at]) before = at
    if (before < 0) this.#head[disk] = this.#next[pg]
    else this.#next[before] = this.#next[pg]
  }
}
