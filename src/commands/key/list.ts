import type { Reply } from '../../api/contract.ts'
import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import type { Column } from '../../common/text/table.ts'

const columns: Column<Reply<'key.list'>[number]>[] = [
  { header: 'id', value: row => row.id },
  { header: 'state', value: row => row.state },
  { header: 'wraps', value: row => String(row.wraps) },
  { header: 'created', value: row => row.created_at ?? '-' },
  { header: 'missing on', value: row => row.missing_on.join(', ') || '-' },
]

export default class KeyList extends ShoalCommand {
  static override summary = 'List the cluster keys by their IDs'
  static override description =
    'The current key wraps the keys of volumes and disks. A previous one is being replaced, and a ' +
    'retired one protects nothing any more. The first line of a recovery file names its key.'
  static override examples = ['<%= config.bin %> key list']
  static override flags = listFlags

  async run(): Promise<void> {
    const { flags } = await this.parse(KeyList)
    const keys = await this.client(flags).call('key.list')
    const options = this.listOptions(flags)
    this.print(false, keys, () => renderList(keys, columns, one => one.id, options))
  }
}
