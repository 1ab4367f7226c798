import { Args } from '@oclif/core'
import { confirmFlags, ShoalCommand } from '../../../cli/base-command.ts'

export default class ReservationClear extends ShoalCommand {
  static override summary = 'Remove all SCSI reservations and registered keys of a volume'
  static override description =
    'Every host with access can write afterwards, including one that its cluster has fenced. ' +
    'Use this only if the hosts that hold the reservation are gone or stopped.'
  static override examples = ['<%= config.bin %> volume reservation clear vm0 --confirm vm0']
  static override args = { name: Args.string({ required: true, description: 'volume name' }) }
  static override flags = confirmFlags

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ReservationClear)
    const api = this.client(flags)
    const { registrations } = await api.call('reservation.show', { params: args })
    const action = `remove the reservation and the ${registrations.length} registered keys of ${args.name}, so that fenced hosts can write again`
    await this.confirmDestructive(action, args.name, flags)
    await api.call('reservation.clear', { params: args })
    this.print(flags.json, { cleared: args.name }, () => `cleared the reservations of ${args.name}`)
  }
}
