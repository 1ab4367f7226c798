import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'

export default class PolicyDelete extends ShoalCommand {
  static override summary = 'Delete an unused policy'
  static override examples = ['<%= config.bin %> policy delete old']
  static override args = { name: Args.string({ required: true, description: 'policy name' }) }
  static override flags = ifExistsFlag

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PolicyDelete)
    await this.client(flags).call('policy.delete', { params: { name: args.name } })
    this.print(
      flags.json,
      { deleted: args.name, changed: true },
      () => `deleted policy ${args.name}`,
    )
  }
}
