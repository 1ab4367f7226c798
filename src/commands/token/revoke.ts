import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'

export default class TokenRevoke extends ShoalCommand {
  static override summary = 'Revoke a token of the remote API'
  static override description =
    'All peers reject the token, and end its running requests, transfers and event streams. A ' +
    'peer that is cut off from the voters does so once it reconnects. The tokens that were ' +
    'created with this one are revoked too. The unix socket of a peer never needs a token.'
  static override examples = ['<%= config.bin %> token revoke alice']
  static override args = { name: Args.string({ required: true, description: 'token name' }) }
  static override flags = ifExistsFlag

  async run(): Promise<void> {
    const { args, flags } = await this.parse(TokenRevoke)
    const reply = await this.client(flags).call('token.revoke', { params: { name: args.name } })
    // A peer of version 1.0 replies with null.
    const descendants = reply?.descendants ?? []
    this.print(flags.json, { revoked: args.name, descendants, changed: true }, () =>
      [args.name, ...descendants].map(name => `revoked token ${name}`).join('\n'),
    )
  }
}
