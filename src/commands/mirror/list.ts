import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import { mirrorColumns } from '../../cli/format/sites.ts'

export default class MirrorList extends ShoalCommand {
  static override summary = 'List the mirrors'
  static override description =
    'The lag is the age of the newest recovery point that both sides have: what a loss of the ' +
    'primary would cost.'
  static override examples = ['<%= config.bin %> mirror list']
  static override flags = listFlags

  async run(): Promise<void> {
    const { flags } = await this.parse(MirrorList)
    const all = await this.client(flags).call('mirror.list')
    const options = this.listOptions(flags)
    this.print(false, all, () =>
      renderList(all, mirrorColumns(options.isExact), one => one.name, options),
    )
  }
}
