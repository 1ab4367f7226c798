import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import { shareColumns } from '../../cli/format/shares.ts'

export default class ShareList extends ShoalCommand {
  static override summary = 'List the file shares'
  static override examples = ['<%= config.bin %> share list']
  static override flags = listFlags

  async run(): Promise<void> {
    const { flags } = await this.parse(ShareList)
    const shares = await this.client(flags).call('share.list')
    const options = this.listOptions(flags)
    this.print(false, shares, () => renderList(shares, shareColumns, one => one.volume, options))
  }
}
