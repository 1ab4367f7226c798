import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatReservations, formatTarget } from '../../cli/format/iscsi.ts'

export default class ExportShow extends ShoalCommand {
  static override summary = 'Show the paths, sessions and reservations of an iSCSI export'
  static override description =
    "The path that is `optimized` leads to the peer that runs the volume's head. The `active` " +
    'paths serve I/O too, with one more network hop. For NBD exports, see shoal export list.'
  static override examples = ['<%= config.bin %> export show vm0']
  static override args = { name: Args.string({ required: true, description: 'volume name' }) }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ExportShow)
    const api = this.client(flags)
    const target = await api.call('iscsi.show', { params: args })
    const reservations = await api.call('reservation.show', { params: args })
    const text = () => `${formatTarget(target)}\n\n${formatReservations(reservations)}`
    this.print(flags.json, { ...target, reservations }, text)
  }
}
