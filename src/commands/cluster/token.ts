import { Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { defaults } from '../../common/defaults.ts'
import { parseDuration } from '../../common/duration.ts'
import { ShoalError } from '../../common/errors.ts'

const ttlMsMin = 1_000
const ttlMsMax = 86_400_000

export default class ClusterToken extends ShoalCommand {
  static override summary = 'Create a token that lets one peer join'
  static override description =
    'Prints a token for `shoal cluster join` on the new peer. The token can be used once, ' +
    'until it expires. It also lets the new peer authenticate the cluster.'
  static override examples = ['<%= config.bin %> cluster token --ttl 10m']
  static override flags = {
    ttl: Flags.string({
      description: 'lifetime of the token',
      default: defaults.tokenLifetime,
      helpValue: 'DURATION',
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(ClusterToken)
    const ttl_ms = parseDuration(flags.ttl)
    if (ttl_ms < ttlMsMin || ttl_ms > ttlMsMax) {
      throw new ShoalError('usage', `invalid token lifetime ${flags.ttl}`, {
        next: 'choose a duration from 1s to 24h',
      })
    }
    const created = await this.client(flags).call('cluster.token', { body: { ttl_ms } })
    this.print(flags.json, created, () => created.token)
    if (created.warning) this.note(`warning: ${created.warning}`)
    if (flags.json) return
    this.note(
      `next: before ${created.expires_at}, run shoal cluster join on the new peer and enter the token`,
    )
  }
}
