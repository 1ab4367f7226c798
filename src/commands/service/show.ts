import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatService } from '../../cli/format/shares.ts'

export default class ServiceShow extends ShoalCommand {
  static override summary = 'Show a service and its peers'
  static override description =
    'A peer that is a `standby` can take the service over. For one that is `unfit` or has `failed`, ' +
    'the reason is shown.'
  static override examples = ['<%= config.bin %> service show docs']
  static override args = { name: Args.string({ required: true, description: 'service name' }) }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ServiceShow)
    const service = await this.client(flags).call('service.show', { params: args })
    this.print(flags.json, service, () => formatService(service))
  }
}
