import type { Reply } from '../../api/contract.ts'
import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import type { Column } from '../../common/text/table.ts'
import { formatSize } from '../../common/units.ts'

const columns: Column<Reply<'token.list'>[number]>[] = [
  { header: 'name', value: row => row.name },
  { header: 'role', value: row => row.role },
  { header: 'state', value: row => row.state },
  { header: 'expires', value: row => row.expires_at },
  { header: 'prefix', value: row => row.prefix ?? '-' },
  { header: 'quota', value: row => (row.quota === null ? '-' : formatSize(row.quota)) },
  { header: 'parent', value: row => row.parent ?? '-' },
  { header: 'project', value: row => row.project ?? '-', isWide: true },
  { header: 'creator', value: row => row.creator ?? '-', isWide: true },
  { header: 'used', value: row => row.used_at ?? '-', isWide: true },
  { header: 'created', value: row => row.created_at, isWide: true },
]

export default class TokenList extends ShoalCommand {
  static override summary = 'List the tokens of the remote API'
  static override description = 'An expired token is listed until it is revoked.'
  static override examples = ['<%= config.bin %> token list']
  static override flags = listFlags

  async run(): Promise<void> {
    const { flags } = await this.parse(TokenList)
    const tokens = await this.client(flags).call('token.list')
    const options = this.listOptions(flags)
    this.print(false, tokens, () => renderList(tokens, columns, one => one.name, options))
  }
}
