import { ShoalCommand } from '../../cli/base-command.ts'
import {
  backupJobColumns,
  formatRanges,
  restoreColumns,
  verifyColumns,
} from '../../cli/format/sites.ts'
import { renderTable } from '../../common/text/table.ts'

export default class BackupStatus extends ShoalCommand {
  static override summary = 'Show the backup jobs, restores and verifications, with their errors'
  static override examples = ['<%= config.bin %> backup status']

  async run(): Promise<void> {
    const { flags } = await this.parse(BackupStatus)
    const status = await this.client(flags).call('backup.status')
    const { backups, restores, verifications } = status
    const checks = verifications.map(one => ({ ...one, volume: one.target }))
    const errors = [...backups, ...restores, ...checks].flatMap(({ volume, error }) =>
      error ? [`${volume}: ${error.message}${error.next ? `\n  next: ${error.next}` : ''}`] : [],
    )
    const gaps = restores
      .filter(one => one.missing.length > 0)
      .map(one => `${one.volume} lacks ${formatRanges(one.missing)}`)
    const parts = [
      renderTable(backups, backupJobColumns),
      restores.length > 0 ? renderTable(restores, restoreColumns) : '',
      verifications.length > 0 ? renderTable(verifications, verifyColumns) : '',
      [...errors, ...gaps].join('\n'),
    ]
    this.print(flags.json, status, () => parts.filter(Boolean).join('\n\n'))
  }
}
