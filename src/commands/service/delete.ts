import { Args } from '@oclif/core'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'

export default class ServiceDelete extends ShoalCommand {
  static override summary = 'Stop and delete a service, and keep its volumes'
  static override description = 'A service that is not disabled needs a confirmation.'
  static override examples = ['<%= config.bin %> service delete db --confirm db']
  static override args = { name: Args.string({ required: true, description: 'service name' }) }
  static override flags = { ...ifExistsFlag, ...confirmFlags }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ServiceDelete)
    const api = this.client(flags)
    const { name, state, target } = await api.call('service.show', { params: args })
    if (state !== 'disabled') await this.confirmDestructive(`stop ${target}`, name, flags)
    await api.call('service.delete', { params: args })
    this.print(flags.json, { deleted: name, changed: true }, () => `deleted service ${name}`)
  }
}
