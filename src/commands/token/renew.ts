import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { defaults } from '../../common/defaults.ts'
import { parsePositiveDuration } from '../../common/duration.ts'

export default class TokenRenew extends ShoalCommand {
  static override summary = 'Extend the life of a token of the remote API'
  static override description =
    'The secret stays the same, so no client needs a change. An expired token becomes valid ' +
    'again. A token never outlives its parent, or the token with which it is renewed.'
  static override examples = ['<%= config.bin %> token renew prometheus --ttl 365d']
  static override args = { name: Args.string({ required: true, description: 'token name' }) }
  static override flags = {
    ttl: Flags.string({
      description: 'lifetime from now; a longer one that remains is kept',
      default: defaults.apiToken.lifetime,
      helpValue: 'DURATION',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(TokenRenew)
    const request = {
      params: { name: args.name },
      body: { ttl_ms: parsePositiveDuration(flags.ttl) },
    }
    const api = this.client(flags)
    this.reportChange()
    const token = await api.call('token.renew', request)
    this.print(flags.json, token, () => `token ${token.name} expires at ${token.expires_at}`)
  }
}
