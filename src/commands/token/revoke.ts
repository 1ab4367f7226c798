import { Args, Flags } from '@oclif/core'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'

export default class TokenRevoke extends ShoalCommand {
  static override summary = 'Revoke a token of the remote API'
  static override description =
    'All peers reject the token, and end its running requests, transfers and event streams. A ' +
    'peer that is cut off from the voters does so once it reconnects. The tokens that were ' +
    'created with this one are revoked too. The unix socket of a peer never needs a token.\n\n' +
    'With --user, NAME is a user of the identity provider. All sign-ins of that user end, and so ' +
    'do the lasting tokens that the user has created, after a confirmation.'
  static override examples = [
    '<%= config.bin %> token revoke alice',
    '<%= config.bin %> token revoke --user ann',
  ]
  static override args = {
    name: Args.string({
      required: true,
      description: 'token name, or with --user the name or account of a user',
    }),
  }
  static override flags = {
    ...ifExistsFlag,
    ...confirmFlags,
    user: Flags.boolean({ description: 'revoke all tokens of a user', default: false }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(TokenRevoke)
    if (flags.user) {
      const api = this.client(flags)
      const send = (dry_run: boolean) =>
        api.call('token.revoke_user', { body: { user: args.name, dry_run } })
      const { lasting } = await send(true)
      if (lasting.length > 0)
        await this.confirmDestructive(
          `stop the clients that use the tokens ${lasting.join(', ')}`,
          args.name,
          flags,
        )
      const result = await send(false)
      const lines = result.tokens.map(name => `revoked token ${name}`)
      return this.print(flags.json, { ...result, changed: true }, () => lines.join('\n'))
    }
    const params = { name: args.name }
    const { descendants } = await this.client(flags).call('token.revoke', { params })
    this.print(flags.json, { revoked: args.name, descendants, changed: true }, () =>
      [args.name, ...descendants].map(name => `revoked token ${name}`).join('\n'),
    )
  }
}
