import { Args } from '@oclif/core'
import type { Reply } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'

type Item = Reply<'peer.exposure'>['items'][number]

export default class PeerExposure extends ShoalCommand {
  static override summary = 'List what a compromised peer may know, or could have added'
  static override description =
    'The list has the tokens, keys and credentials to replace, in the order in which to do that. It ' +
    'changes nothing, and does not shrink as you replace them. Run it before you remove the peer, ' +
    'because its roles are forgotten afterwards. Also check the exports, the schedules and the data.'
  static override examples = ['<%= config.bin %> peer exposure p3']
  static override args = {
    name: Args.string({ required: true, description: 'name of the peer, which may be removed' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PeerExposure)
    const exposure = await this.client(flags).call('peer.exposure', { params: { name: args.name } })
    this.print(flags.json, exposure, () => exposure.items.map(formatItem).join('\n'))
    if (!exposure.is_member)
      this.note(`${args.name} is not a member, so this list assumes that it was a voter with disks`)
  }
}

function formatItem({ kind, knows_secret, names, next }: Item): string {
  const reach = knows_secret ? 'it may know the secret' : 'it could have added or changed it'
  return `${kind.replace('_', ' ')} (${reach}): ${names.join(', ')}\n  next: ${next}`
}
