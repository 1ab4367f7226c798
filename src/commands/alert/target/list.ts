import { ShoalCommand } from '../../../cli/base-command.ts'
import { renderTable } from '../../../common/text/table.ts'

export default class AlertTargetList extends ShoalCommand {
  static override summary = 'List the alert targets, without their secrets'
  static override examples = ['<%= config.bin %> alert target list']

  async run(): Promise<void> {
    const { flags } = await this.parse(AlertTargetList)
    const targets = await this.client(flags).call('alert.list_targets')
    this.print(flags.json, targets, () =>
      renderTable(targets, [
        { header: 'name', value: row => row.name },
        { header: 'destination', value: row => row.destination },
        { header: 'severity', value: row => row.severity },
        { header: 'pending', value: row => String(row.pending) },
        { header: 'failure', value: row => row.failure ?? '-' },
      ]),
    )
  }
}
