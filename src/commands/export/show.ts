import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatReservations, formatTarget } from '../../cli/format/iscsi.ts'
import { formatNvmeExport } from '../../cli/format/shares.ts'
import { isNvmeExport } from '../../cli/nvme-exports.ts'

export default class ExportShow extends ShoalCommand {
  static override summary = 'Show the paths, sessions and reservations of an iSCSI or NVMe export'
  static override description =
    "The path that is `optimized` leads to the peer that runs the volume's head. The `active` " +
    'paths serve I/O too, with one more network hop. For NBD exports, see shoal export list.'
  static override examples = ['<%= config.bin %> export show vm0']
  static override args = { name: Args.string({ required: true, description: 'volume name' }) }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ExportShow)
    const api = this.client(flags)
    if (await isNvmeExport(api, args.name)) {
      const shown = await api.call('nvme.show', { params: args })
      return this.print(flags.json, shown, () => formatNvmeExport(shown))
    }
    const target = await api.call('iscsi.show', { params: args })
    const reservations = await api.call('reservation.show', { params: args })
    const text = () => `${formatTarget(target)}\n\n${formatReservations(reservations)}`
    this.print(flags.json, { ...target, reservations }, text)
  }
}
