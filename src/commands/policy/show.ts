import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatPolicy } from '../../cli/format/resources.ts'

export default class PolicyShow extends ShoalCommand {
  static override summary = 'Show a policy'
  static override examples = ['<%= config.bin %> policy show default']
  static override args = { name: Args.string({ required: true, description: 'policy name' }) }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PolicyShow)
    const policy = await this.client(flags).call('policy.show', { params: { name: args.name } })
    this.print(flags.json, policy, () => formatPolicy(policy))
  }
}
