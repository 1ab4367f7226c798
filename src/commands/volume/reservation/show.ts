import { Args } from '@oclif/core'
import { ShoalCommand } from '../../../cli/base-command.ts'
import { formatReservations } from '../../../cli/format/iscsi.ts'

export default class ReservationShow extends ShoalCommand {
  static override summary = 'Show the SCSI reservation and the registered keys of a volume'
  static override examples = ['<%= config.bin %> volume reservation show vm0']
  static override args = { name: Args.string({ required: true, description: 'volume name' }) }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ReservationShow)
    const found = await this.client(flags).call('reservation.show', { params: args })
    this.print(flags.json, found, () => formatReservations(found))
  }
}
