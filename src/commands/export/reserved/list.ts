import { listFlags, ShoalCommand } from '../../../cli/base-command.ts'
import { reservedNameColumns } from '../../../cli/format/nbd.ts'
import { renderList } from '../../../cli/format/output.ts'

export default class ReservedList extends ShoalCommand {
  static override summary = 'List the names that are reserved for the old clients of a volume'
  static override description =
    'A name is reserved when its export is taken from its clients by force, because they may keep ' +
    'reconnecting. No other volume is served under that name until you release it.'
  static override examples = ['<%= config.bin %> export reserved list']
  static override flags = listFlags

  async run(): Promise<void> {
    const { flags } = await this.parse(ReservedList)
    const names = await this.client(flags).call('reserved_name.list')
    const options = this.listOptions(flags)
    this.print(false, names, () => renderList(names, reservedNameColumns, one => one.name, options))
  }
}
