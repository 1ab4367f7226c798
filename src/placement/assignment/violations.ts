// Removes the members that violate a policy's constraints (docs/internals/placement.md, step 4).
// The resulting holes are filled in the next step.
import { HOLE } from '../limits.ts'
import type { WorkingTable } from './working-table.ts'

/**
 * Removes members that exceed a domain's cap or the policy's member count. Among the candidates it
 * removes the one on the most overfull disk, which would have had to move anyway.
 *
 * Returns the number of members that the PGs then lack, which is a lower bound on the movement.
 */
export function removeViolations(table: WorkingTable, order: Uint32Array): number {
  let vacant = 0
  for (const pg of order) {
    for (let node = table.violatedNode(pg); node >= 0; node = table.violatedNode(pg)) {
      table.take(mostOverfullSlot(table, pg, node))
    }
    while (table.members(pg) > table.wanted(pg)) {
      table.take(mostOverfullSlot(table, pg, 0))
    }
    vacant += table.wanted(pg) - table.members(pg)
  }
  return vacant
}

function mostOverfullSlot(table: WorkingTable, pg: number, node: number): number {
  const { tree, slots } = table
  let worst = -1
  for (let at = pg * table.width; at < (pg + 1) * table.width; at++) {
    const disk = slots[at]
    if (disk === HOLE || disk < tree.diskFirst[node] || disk >= tree.diskEnd[node]) continue
    if (worst < 0 || table.deficit(disk) < table.deficit(slots[worst])) worst = at
  }
  return worst
}
