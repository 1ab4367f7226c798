import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'

export default class ShareDelete extends ShoalCommand {
  static override summary = 'Stop serving a share, and keep its volume'
  static override description =
    'The networks and the users of the share are deleted. Its files stay on the volume, where ' +
    'shoal share create finds them again.'
  static override examples = ['<%= config.bin %> share delete docs']
  static override args = { name: Args.string({ required: true, description: 'share name' }) }
  static override flags = {
    ...ifExistsFlag,
    force: Flags.boolean({ description: 'delete the share even if clients are connected' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ShareDelete)
    const query = flags.force ? { force: true } : {}
    await this.client(flags).call('share.delete', { params: args, query })
    this.print(
      flags.json,
      { deleted: args.name, changed: true },
      () => `deleted share ${args.name}`,
    )
    if (!flags.json) this.note(`to delete its files too: shoal volume delete ${args.name}`)
  }
}
