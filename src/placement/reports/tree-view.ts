// Aggregates weight, fill and members over the failure-domain hierarchy, for `shoal cluster map
// --tree`.
import { type CheckedDisk, checkTopology } from '../input/topology.ts'
import { HOLE } from '../limits.ts'
import type { DiskState, Domain, Id, PgTable, Topology } from '../types.ts'

/** A failure domain, with totals over its disks. */
export interface TreeNode {
  readonly level: Domain
  /** An unspecified rack or zone is named after its only child: "peer X" or "rack X". */
  readonly name: Id
  readonly weight: number
  /** Used fraction of the disks whose fill is measured; null if there are none. */
  readonly fill: number | null
  /** Number of members over all tables. */
  readonly members: number
  /** Fraction of all members, from 0 to 1. */
  readonly share: number
  /** The state of the disk. Like `class`, it is null for every level but disks. */
  readonly state: DiskState | null
  readonly class: string | null
  readonly children: readonly TreeNode[]
}

const LEVELS: readonly Domain[] = ['zone', 'rack', 'peer', 'disk']

/**
 * Returns the zones in canonical order, each with its racks, peers and disks.
 * @throws PlacementError if the topology is invalid.
 */
export function treeOf(topology: Topology, tables: readonly PgTable[]): TreeNode[] {
  const { disks, indexOf } = checkTopology(topology)
  const members = new Int32Array(disks.length)
  let total = 0
  for (const table of tables) {
    for (const slot of table.slots) {
      const at = slot === HOLE ? undefined : indexOf.get(table.disks[slot])
      if (at === undefined) continue
      members[at] += 1
      total += 1
    }
  }
  return nodesOf(disks, members, Math.max(1, total), 0, 0, disks.length)
}

/** Builds the nodes of one level. Disks are sorted, so a domain is a run of equal names. */
function nodesOf(
  disks: readonly CheckedDisk[],
  members: Int32Array,
  total: number,
  depth: number,
  first: number,
  end: number,
): TreeNode[] {
  const level = LEVELS[depth]
  const nodes: TreeNode[] = []
  for (let from = first; from < end;) {
    const name = nameAt(disks[from], level)
    let to = from + 1
    while (to < end && nameAt(disks[to], level) === name) to++
    const isDisk = level === 'disk'
    const children = isDisk ? [] : nodesOf(disks, members, total, depth + 1, from, to)
    const held = members.subarray(from, to).reduce((sum, count) => sum + count, 0)
    nodes.push({
      level,
      name,
      ...weightAndFill(disks.slice(from, to)),
      members: held,
      share: held / total,
      state: isDisk ? disks[from].state : null,
      class: isDisk ? disks[from].class : null,
      children,
    })
    from = to
  }
  return nodes
}

function nameAt(disk: CheckedDisk, level: Domain): Id {
  return level === 'disk' ? disk.id : disk[level]
}

function weightAndFill(disks: readonly CheckedDisk[]): { weight: number; fill: number | null } {
  let weight = 0
  let used = 0
  let measured = 0
  for (const disk of disks) {
    weight += disk.rawWeight
    if (disk.fill === null) continue
    used += disk.fill * disk.rawWeight
    measured += disk.rawWeight
  }
  return { weight, fill: measured === 0 ? null : used / measured }
}
