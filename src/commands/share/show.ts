import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatShare } from '../../cli/format/shares.ts'

export default class ShareShow extends ShoalCommand {
  static override summary = 'Show the peers, the clients and the access rules of a share'
  static override description =
    'A peer that is a `standby` can take the share over. For one that is `unfit` or has `failed`, ' +
    'the reason is shown.'
  static override examples = ['<%= config.bin %> share show docs']
  static override args = { name: Args.string({ required: true, description: 'share name' }) }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ShareShow)
    const share = await this.client(flags).call('share.show', { params: args })
    this.print(flags.json, share, () => formatShare(share))
  }
}
