import { Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatTree } from '../../cli/format/tree.ts'
import { renderTable } from '../../common/text/table.ts'
import type { TreeNode } from '../../placement/index.ts'

interface MapView {
  epoch: number
  policies: { name: string; pgs: MapPg[] }[]
}

interface MapPg {
  index: number
  epoch: number
  members: number[]
  positions?: number[]
  in_sync: number[]
  joining: number | null
}

export default class ClusterMap extends ShoalCommand {
  static override summary = 'Show which disks hold each placement group'
  static override description =
    'The disks of an erasure-coded placement group are shown as DISK:POSITION. A disk that is ' +
    'being replaced has the same position as its successor.'
  static override examples = [
    '<%= config.bin %> cluster map --tree',
    '<%= config.bin %> cluster map --json',
  ]
  static override flags = {
    tree: Flags.boolean({
      description:
        'show zones, racks, peers and disks with their weight, fill level and data share',
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterMap)
    if (flags.tree) {
      const tree = (await this.client(flags).call('cluster.tree')) as unknown as TreeNode[]
      this.print(flags.json, tree, () => formatTree(tree))
      return
    }
    const map = (await this.client(flags).call('cluster.map')) as MapView
    this.print(flags.json, map, () => {
      const rows = map.policies.flatMap(policy => policy.pgs.map(pg => ({ policy, pg })))
      return renderTable(rows, [
        { header: 'policy', value: row => row.policy.name },
        { header: 'pg', value: row => String(row.pg.index), align: 'right' },
        { header: 'epoch', value: row => String(row.pg.epoch), align: 'right' },
        { header: 'disks', value: row => formatMembers(row.pg) },
        { header: 'in sync', value: row => row.pg.in_sync.join(',') },
        { header: 'joining', value: row => String(row.pg.joining ?? '-') },
      ])
    })
  }
}

function formatMembers({ members, positions }: MapPg): string {
  return members.map((disk, at) => (positions ? `${disk}:${positions[at]}` : disk)).join(',')
}
