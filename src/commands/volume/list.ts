import { Flags } from '@oclif/core'
import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import { volumeColumns } from '../../cli/format/resources.ts'
import { matchesLabels } from '../../common/labels.ts'

export default class VolumeList extends ShoalCommand {
  static override summary = 'List volumes'
  static override description =
    'USED is the data that a volume and its snapshots store, without redundancy. It is approximate ' +
    'while replicas are unavailable or being moved, and a dash if it was not measured within 3 s.'
  static override examples = [
    '<%= config.bin %> volume list',
    '<%= config.bin %> volume list -Hp -o wide',
    '<%= config.bin %> volume list --label team=web',
  ]
  static override flags = {
    ...listFlags,
    label: Flags.string({
      description: 'list only volumes with this label; may be repeated',
      helpValue: 'KEY[=VALUE]',
      multiple: true,
      multipleNonGreedy: true,
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(VolumeList)
    const all = await this.client(flags).call('volume.list')
    const volumes = all.filter(one => matchesLabels(one.labels, flags.label ?? []))
    const options = this.listOptions(flags)
    const columns = volumeColumns(options.isExact)
    this.print(false, volumes, () => renderList(volumes, columns, one => one.name, options))
  }
}
