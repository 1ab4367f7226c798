// Formats the hierarchy of zones, racks, peers and disks for `shoal cluster map --tree`.
import { type Column, renderTable } from '../../common/text/table.ts'
import type { TreeNode } from '../../placement/index.ts'

interface Line {
  depth: number
  node: TreeNode
}

const columns: Column<Line>[] = [
  { header: 'weight', value: row => formatWeight(row.node.weight), align: 'right' },
  { header: 'fill', value: row => formatPercent(row.node.fill), align: 'right' },
  { header: 'replicas', value: row => String(row.node.members), align: 'right' },
  { header: 'share', value: row => formatPercent(row.node.share), align: 'right' },
  { header: 'state', value: row => row.node.state ?? '' },
  { header: 'class', value: row => row.node.class ?? '' },
]

/**
 * Renders one row per node, depth first. The name is the last column, because its indentation makes
 * its width vary.
 */
export function formatTree(nodes: readonly TreeNode[]): string {
  const lines = nodes.flatMap(node => flatten(node, 0))
  const name: Column<Line> = {
    header: 'name',
    value: ({ node, depth }) => `${'. '.repeat(depth)}${node.level} ${node.name}`,
  }
  return renderTable(lines, [...columns, name])
}

function flatten(node: TreeNode, depth: number): Line[] {
  return [{ depth, node }, ...node.children.flatMap(child => flatten(child, depth + 1))]
}

/** Rounds to an integer, except for small weights, which could round to zero. */
function formatWeight(weight: number): string {
  return weight < 10 ? String(Number(weight.toPrecision(2))) : String(Math.round(weight))
}

function formatPercent(part: number | null): string {
  return part === null ? '-' : `${(100 * part).toFixed(1)}%`
}
