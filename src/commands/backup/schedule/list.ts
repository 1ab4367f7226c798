import { listFlags, ShoalCommand } from '../../../cli/base-command.ts'
import { renderList } from '../../../cli/format/output.ts'
import { backupJobColumns } from '../../../cli/format/sites.ts'

export default class BackupScheduleList extends ShoalCommand {
  /** `shoal schedule list` has replaced it. It stays for existing scripts. */
  static override hidden = true
  static override summary = 'List the backup schedules'
  static override examples = ['<%= config.bin %> backup schedule list']
  static override flags = listFlags

  async run(): Promise<void> {
    const { flags } = await this.parse(BackupScheduleList)
    const all = (await this.client(flags).call('backup.status')).backups.filter(one => one.schedule)
    const options = this.listOptions(flags)
    this.print(false, all, () => renderList(all, backupJobColumns, one => one.volume, options))
  }
}
