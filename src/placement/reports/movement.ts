// Compares two sets of PG tables and counts the members that move, per disk and per pair of peers.
// Capacity planning reports the result.
import type { CheckedTopology } from '../input/topology.ts'
import { HOLE } from '../limits.ts'
import type { Id, PgTable } from '../types.ts'

/** Members that move between two peers. `from` is null if they are rebuilt from other members. */
export interface PeerMovement {
  readonly from: Id | null
  readonly to: Id
  readonly members: number
}

/** The movement between two sets of tables. `between` is sorted by descending member count. */
export interface Movement {
  /** Number of members that arrive at and leave each disk, by topology index. */
  readonly arriving: Int32Array
  readonly leaving: Int32Array
  readonly between: readonly PeerMovement[]
}

/**
 * Computes the movement from `before` to `after`, matching tables by name. Within a row, leaving
 * and arriving members are paired in position order.
 */
export function movementBetween(
  topology: CheckedTopology,
  before: readonly PgTable[],
  after: readonly PgTable[],
): Movement {
  const count = topology.disks.length
  const movement = { arriving: new Int32Array(count), leaving: new Int32Array(count) }
  const between = new Map<string, { from: Id | null; to: Id; members: number }>()
  for (const table of after) {
    const previous = before.find(one => one.name === table.name)
    if (previous === undefined) continue
    const oldRows = new Rows(topology, previous)
    const newRows = new Rows(topology, table)
    for (let pg = 0; pg < Math.min(previous.pgs, table.pgs); pg++) {
      // Nearly all rows are unchanged; avoid allocating for them.
      if (!oldRows.isSame(pg, newRows))
        countRow(topology, oldRows.row(pg), newRows.row(pg), movement, between)
    }
  }
  const list = [...between.values()].sort((a, b) => b.members - a.members)
  return { ...movement, between: list }
}

/** A view of a table's rows as topology indexes. */
class Rows {
  readonly #table: PgTable
  readonly #indexOf: Int32Array

  constructor(topology: CheckedTopology, table: PgTable) {
    this.#table = table
    this.#indexOf = indexesOf(topology, table)
  }

  isSame(pg: number, other: Rows): boolean {
    const { width } = this.#table
    if (other.#table.width !== width) return false
    for (let at = pg * width; at < (pg + 1) * width; at++) {
      const disk = this.#table.slots[at]
      const that = other.#table.slots[at]
      if (disk === HOLE && that === HOLE) continue
      if (disk === HOLE || that === HOLE) return false
      if (this.#indexOf[disk] !== other.#indexOf[that] || this.#indexOf[disk] < 0) return false
    }
    return true
  }

  row(pg: number): number[] {
    const { slots, width } = this.#table
    const row: number[] = []
    for (let at = pg * width; at < (pg + 1) * width; at++) {
      if (slots[at] !== HOLE) row.push(this.#indexOf[slots[at]])
    }
    return row
  }
}

/** Returns the topology index of each of the table's disks, or -1 for a disk that has left. */
export function indexesOf(topology: CheckedTopology, table: PgTable): Int32Array {
  return Int32Array.from(table.disks, id => topology.indexOf.get(id) ?? -1)
}

function countRow(
  topology: CheckedTopology,
  oldRow: readonly number[],
  newRow: readonly number[],
  movement: { arriving: Int32Array; leaving: Int32Array },
  between: Map<string, { from: Id | null; to: Id; members: number }>,
): void {
  const leaving = oldRow.filter(at => !newRow.includes(at))
  const arriving = newRow.filter(at => !oldRow.includes(at))
  for (const at of leaving) if (at >= 0) movement.leaving[at] += 1
  arriving.forEach((at, i) => {
    movement.arriving[at] += 1
    const source = leaving[i] ?? -1
    const from = source < 0 ? null : topology.disks[source].peer
    const to = topology.disks[at].peer
    const key = JSON.stringify([from, to])
    const entry = between.get(key)
    if (entry === undefined) between.set(key, { from, to, members: 1 })
    else entry.members += 1
  })
}
