// Restores the position of each member that stays in its PG (docs/internals/placement.md, step 8).
// Under erasure coding the position determines the shards that a disk holds, so a change of
// position would move data.
import { HOLE } from '../limits.ts'
import type { WorkingTable } from './working-table.ts'

/** Returns retained members to their original positions; new members fill the rest in order. */
export function keepPositions(table: WorkingTable): void {
  const { slots, base, width, pgs } = table
  const row = new Uint16Array(width)
  for (let pg = 0; pg < pgs; pg++) {
    const first = pg * width
    if (isUnchanged(slots, base, first, width)) continue
    row.set(slots.subarray(first, first + width))
    slots.fill(HOLE, first, first + width)
    for (let i = 0; i < width; i++) {
      const original = base[first + i]
      const position = original === HOLE ? -1 : row.indexOf(original)
      if (position < 0) continue
      slots[first + i] = original
      row[position] = HOLE
    }
    placeNewMembers(slots, row, first)
  }
}

function isUnchanged(slots: Uint16Array, base: Uint16Array, first: number, width: number): boolean {
  for (let at = first; at < first + width; at++) if (slots[at] !== base[at]) return false
  return true
}

function placeNewMembers(slots: Uint16Array, row: Uint16Array, first: number): void {
  let to = first
  for (const disk of row) {
    if (disk === HOLE) continue
    while (slots[to] !== HOLE) to++
    slots[to] = disk
  }
}
