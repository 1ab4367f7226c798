import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatReservations, formatTarget } from '../../cli/format/iscsi.ts'
import { formatNbdPaths } from '../../cli/format/nbd.ts'
import { formatNvmeExport } from '../../cli/format/shares.ts'
import { isNvmeExport } from '../../cli/nvme-exports.ts'
import { hasNbdExport } from '../../cli/parse/iscsi-flags.ts'
import { hasCode } from '../../cli/repeatable.ts'

export default class ExportShow extends ShoalCommand {
  static override summary = 'Show the paths, sessions and reservations of an export'
  static override description =
    "The path that is `optimized` leads to the peer that runs the volume's head. The `active` " +
    'paths serve I/O too, with one more network hop. An NBD or vhost-user export has one path per peer.'
  static override examples = ['<%= config.bin %> export show vm0']
  static override args = { name: Args.string({ required: true, description: 'volume name' }) }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ExportShow)
    const api = this.client(flags)
    if (await hasNbdExport(api, args.name)) {
      const shown = await api.call('nbd.show', { params: args })
      return this.print(flags.json, shown, () => formatNbdPaths(shown))
    }
    if (await isNvmeExport(api, args.name)) {
      const shown = await api.call('nvme.show', { params: args })
      return this.print(flags.json, shown, () => formatNvmeExport(shown))
    }
    const target = await api.call('iscsi.show', { params: args })
    // A token with a prefix may not read the reservations.
    const reservations = await api.call('reservation.show', { params: args }).catch(thrown => {
      if (!hasCode(thrown, 'denied')) throw thrown
    })
    const text = () =>
      formatTarget(target) + (reservations ? `\n\n${formatReservations(reservations)}` : '')
    this.print(flags.json, { ...target, reservations }, text)
  }
}
