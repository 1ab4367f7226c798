import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'

export default class RemoteRemove extends ShoalCommand {
  static override summary = 'Remove a remote'
  static override description =
    'The command is refused while a mirror sends to it. Revoke its token at the other cluster ' +
    'too.'
  static override examples = ['<%= config.bin %> remote remove site-b']
  static override args = {
    name: Args.string({ required: true, description: 'name of the remote' }),
  }
  static override flags = ifExistsFlag

  async run(): Promise<void> {
    const { args, flags } = await this.parse(RemoteRemove)
    await this.client(flags).call('remote.remove', { params: { name: args.name } })
    this.print(
      flags.json,
      { removed: args.name, changed: true },
      () => `removed remote ${args.name}`,
    )
  }
}
