import { Flags } from '@oclif/core'
import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import { deletedVolumeColumns, volumeColumns } from '../../cli/format/resources.ts'
import { type Labels, matchesLabels } from '../../common/labels.ts'
import type { Column } from '../../common/text/table.ts'

interface Row {
  name: string
  size: number
  used: number | null
  labels: Labels
}

const orders = {
  name: (a: Row, b: Row) => a.name.localeCompare(b.name, 'en', { numeric: true }),
  size: (a: Row, b: Row) => b.size - a.size,
  used: (a: Row, b: Row) => (b.used ?? -1) - (a.used ?? -1),
}

export default class VolumeList extends ShoalCommand {
  static override summary = 'List volumes'
  static override description =
    'USED is the data that a volume and its snapshots store, without redundancy. It is approximate ' +
    'while replicas are unavailable or being moved, and a dash if it was not measured within 3 s. ' +
    'FILL is the used part of its mounted file system: of the space or the inodes, whichever is higher.'
  static override examples = [
    '<%= config.bin %> volume list',
    '<%= config.bin %> volume list -Hp -o wide',
    '<%= config.bin %> volume list --sort used',
    '<%= config.bin %> volume list --label team=web',
    '<%= config.bin %> volume list --deleted',
  ]
  static override flags = {
    ...listFlags,
    deleted: Flags.boolean({ description: 'list the volumes in the recycle bin instead' }),
    sort: Flags.option({
      description:
        'order by name, or by size or used space with the largest first (default: oldest first)',
      options: ['name', 'size', 'used'] as const,
    })(),
    label: Flags.string({
      description: 'list only volumes with this label; may be repeated',
      helpValue: 'KEY[=VALUE]',
      multiple: true,
      multipleNonGreedy: true,
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(VolumeList)
    const api = this.client(flags)
    const options = this.listOptions(flags)
    const show = <T extends Row>(all: T[], columns: Column<T>[]) => {
      const volumes = all.filter(one => matchesLabels(one.labels, flags.label ?? []))
      if (flags.sort) volumes.sort(orders[flags.sort])
      this.print(false, volumes, () => renderList(volumes, columns, one => one.name, options))
    }
    if (flags.deleted)
      show(await api.call('volume.list_deleted'), deletedVolumeColumns(options.isExact))
    else
      show(
        await api.call('volume.list', { query: { label: flags.label } }),
        volumeColumns(options.isExact),
      )
  }
}
