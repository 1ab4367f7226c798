import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatHost } from '../../cli/format/iscsi.ts'

export default class HostShow extends ShoalCommand {
  static override summary = 'Show an iSCSI host and the volumes that it may use'
  static override examples = ['<%= config.bin %> host show esx1']
  static override args = { name: Args.string({ required: true, description: 'host name' }) }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(HostShow)
    const host = await this.client(flags).call('host.show', { params: args })
    this.print(flags.json, host, () => formatHost(host))
  }
}
