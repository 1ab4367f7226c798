import { ShoalCommand } from '../../cli/base-command.ts'
import { renderTable } from '../../common/text/table.ts'

export default class AlertList extends ShoalCommand {
  static override summary = 'List the latest notifications and the silences'
  static override examples = ['<%= config.bin %> alert list']

  async run(): Promise<void> {
    const { flags } = await this.parse(AlertList)
    const alerts = await this.client(flags).call('alert.list')
    const sent = renderTable(alerts.notifications, [
      { header: 'time', value: row => row.time },
      { header: 'notification', value: row => row.summary },
      { header: 'pending for', value: row => row.pending.join(', ') || '-' },
    ])
    const silenced = renderTable(alerts.silences, [
      { header: 'silenced', value: row => row.code ?? 'all codes' },
      { header: 'until', value: row => row.until },
      { header: 'reason', value: row => row.reason || '-' },
    ])
    const hasSilences = alerts.silences.length > 0
    this.print(flags.json, alerts, () => (hasSilences ? `${sent}\n\n${silenced}` : sent))
  }
}
