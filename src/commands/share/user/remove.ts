import { Args } from '@oclif/core'
import { ShoalCommand } from '../../../cli/base-command.ts'
import { ifExistsFlag } from '../../../cli/repeatable.ts'

export default class ShareUserRemove extends ShoalCommand {
  static override summary = 'Remove a user from an SMB share'
  static override description =
    "The server restarts to end the user's sessions, so all other clients of the share reconnect."
  static override examples = ['<%= config.bin %> share user remove office alice']
  static override args = {
    name: Args.string({ required: true, description: 'share name' }),
    user: Args.string({ required: true, description: 'user name' }),
  }
  static override flags = ifExistsFlag

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ShareUserRemove)
    await this.client(flags).call('share.remove_user', { params: args })
    this.print(flags.json, { removed: args.user, changed: true }, () => `removed user ${args.user}`)
  }
}
