import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { hostColumns } from '../../cli/format/iscsi.ts'
import { renderList } from '../../cli/format/output.ts'

export default class HostList extends ShoalCommand {
  static override summary = 'List the iSCSI hosts'
  static override examples = ['<%= config.bin %> host list']
  static override flags = listFlags

  async run(): Promise<void> {
    const { flags } = await this.parse(HostList)
    const hosts = await this.client(flags).call('host.list')
    const options = this.listOptions(flags)
    this.print(false, hosts, () => renderList(hosts, hostColumns, one => one.name, options))
  }
}
