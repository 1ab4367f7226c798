import { listFlags, ShoalCommand } from '../../../cli/base-command.ts'
import { renderList } from '../../../cli/format/output.ts'
import { targetColumns } from '../../../cli/format/sites.ts'

export default class BackupTargetList extends ShoalCommand {
  /** `shoal backup status` has replaced it. It stays for existing scripts. */
  static override hidden = true
  static override summary = 'List the backup targets'
  static override examples = ['<%= config.bin %> backup target list']
  static override flags = listFlags

  async run(): Promise<void> {
    const { flags } = await this.parse(BackupTargetList)
    const all = await this.client(flags).call('backup_target.list')
    const options = this.listOptions(flags)
    this.print(false, all, () => renderList(all, targetColumns, one => one.name, options))
  }
}
