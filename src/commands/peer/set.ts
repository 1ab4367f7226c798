import { Args, Flags } from '@oclif/core'
import { ChangeCommand, changeFlags } from '../../cli/change-command.ts'
import { parseNames, parsePairs } from '../../cli/parse/lists.ts'

export default class PeerSet extends ChangeCommand {
  static override summary = 'Set the rack and zone of peers'
  static override description =
    'Data moves as needed for policies that separate replicas by rack or zone. A peer ' +
    'without a rack or zone forms its own failure domain at that level. To move a rack to ' +
    'another zone, name all of its peers in one command. The settings peer.rack and ' +
    'peer.zone apply only when a peer joins.'
  static override examples = [
    '<%= config.bin %> peer set p3 --domain rack=r2 --dry-run',
    '<%= config.bin %> peer set p3 --domain rack=r2,zone=west',
    '<%= config.bin %> peer set p3 --domain rack=,zone=',
    '<%= config.bin %> peer set p1,p2,p3 --domain zone=west',
  ]
  static override args = {
    peers: Args.string({ required: true, description: 'comma-separated peer names' }),
  }
  static override flags = {
    ...changeFlags,
    domain: Flags.string({
      description: 'rack=NAME,zone=NAME; either may be omitted',
      required: true,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PeerSet)
    const domains = parsePairs(flags.domain, ['rack', 'zone'])
    const change = {
      type: 'peer_domains' as const,
      peers: parseNames(args.peers),
      rack: domains.get('rack') ?? null,
      zone: domains.get('zone') ?? null,
    }
    await this.change(change, flags, `updated ${args.peers}`)
  }
}
