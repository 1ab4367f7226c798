import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'

export default class HostDelete extends ShoalCommand {
  static override summary = 'Remove an iSCSI host'
  static override description = 'The command is refused while an export lists the host.'
  static override examples = ['<%= config.bin %> host delete esx1']
  static override args = { name: Args.string({ required: true, description: 'host name' }) }
  static override flags = ifExistsFlag

  async run(): Promise<void> {
    const { args, flags } = await this.parse(HostDelete)
    await this.client(flags).call('host.delete', { params: args })
    this.print(flags.json, { deleted: args.name, changed: true }, () => `deleted host ${args.name}`)
  }
}
