import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import { remoteColumns } from '../../cli/format/sites.ts'

export default class RemoteList extends ShoalCommand {
  /** `shoal mirror list --remotes` has replaced it. It stays for existing scripts. */
  static override hidden = true
  static override summary = 'List the remotes'
  static override examples = ['<%= config.bin %> remote list']
  static override flags = listFlags

  async run(): Promise<void> {
    const { flags } = await this.parse(RemoteList)
    const all = await this.client(flags).call('remote.list')
    const options = this.listOptions(flags)
    this.print(false, all, () => renderList(all, remoteColumns, one => one.name, options))
  }
}
