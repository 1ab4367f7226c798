import { Args, Flags } from '@oclif/core'
import type { CallInput } from '../../api/client.ts'
import { ChangeCommand, type ChangeValues, changeFlags } from '../../cli/change-command.ts'
import { formatGrants } from '../../cli/format/resources.ts'
import { grantFlags, parseGrantFlags } from '../../cli/parse/grant-flags.ts'
import { parseNames, parsePairs } from '../../cli/parse/lists.ts'
import { ShoalError } from '../../common/errors.ts'

export default class PeerSet extends ChangeCommand {
  static override summary =
    'Set the rack and zone of peers, or the iSCSI portal or the grants of one'
  static override description =
    'Data moves as needed for policies that separate replicas by rack or zone. A peer ' +
    'without a rack or zone forms its own failure domain at that level. To move a rack to ' +
    'another zone, name all of its peers in one command. The settings peer.rack and ' +
    'peer.zone apply only when a peer joins.\n\n' +
    'A peer with a portal accepts iSCSI initiators at that address, and can be a gateway of ' +
    'exports. A portal by itself exposes no volume.\n\n' +
    'A restricted client can use only what it is granted. A volume that it has attached is fenced ' +
    'when its grant is withdrawn or made read-only.'
  static override examples = [
    '<%= config.bin %> peer set p3 --domain rack=r2 --dry-run',
    '<%= config.bin %> peer set p3 --domain rack=r2,zone=west',
    '<%= config.bin %> peer set p3 --domain rack=,zone=',
    '<%= config.bin %> peer set p1,p2,p3 --domain zone=west',
    '<%= config.bin %> peer set p1 --iscsi-portal 10.0.0.1:3260',
    '<%= config.bin %> peer set c1 --grant --project web',
    '<%= config.bin %> peer set c1 --revoke --volume db',
  ]
  static override args = {
    peers: Args.string({ required: true, description: 'comma-separated peer names' }),
  }
  static override flags = {
    ...changeFlags,
    domain: Flags.string({
      description: 'rack=NAME,zone=NAME; either may be omitted',
    }),
    'iscsi-portal': Flags.string({
      description: 'IP address and port (default: 3260) for iSCSI initiators, or "none"',
      helpValue: 'ADDRESS',
      exclusive: ['domain'],
    }),
    grant: Flags.boolean({
      description: 'grant each --project and --volume to a restricted client',
      exclusive: ['domain', 'iscsi-portal'],
    }),
    revoke: Flags.boolean({
      description: 'withdraw each --project and --volume',
      exclusive: ['domain', 'iscsi-portal', 'grant', 'read-only'],
    }),
    ...grantFlags,
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(PeerSet)
    const names = parseGrantFlags(flags, {
      text: '--grant or --revoke',
      isGiven: flags.grant || flags.revoke,
    })
    const granted = flags['read-only'] ? 'read_only' : 'read_write'
    if (names)
      return this.#setAccess(
        parseNames(args.peers),
        { ...names, access: flags.revoke ? 'none' : granted },
        flags,
      )
    if (flags['iscsi-portal'] !== undefined)
      return this.#setPortal(parseNames(args.peers), flags['iscsi-portal'], flags)
    if (flags.domain === undefined)
      throw new ShoalError('usage', 'nothing to change', {
        next: 'add --domain, --iscsi-portal, --grant or --revoke',
      })
    const domains = parsePairs(flags.domain, ['rack', 'zone'])
    const change = {
      type: 'peer_domains' as const,
      peers: parseNames(args.peers),
      rack: domains.get('rack') ?? null,
      zone: domains.get('zone') ?? null,
    }
    this.reportChange()
    await this.change(change, flags, `updated ${args.peers}`)
  }

  async #setAccess(
    [name, ...others]: string[],
    body: NonNullable<CallInput<'peer.set_access'>['body']>,
    flags: ChangeValues,
  ) {
    if (name === undefined || others.length > 0 || flags['dry-run'])
      throw new ShoalError(
        'usage',
        '--grant and --revoke take exactly one peer, and have no dry run',
      )
    if (body.projects.length + body.volumes.length === 0)
      throw new ShoalError('usage', 'nothing to change', { next: 'add --project or --volume' })
    const api = this.client(flags)
    const params = { name }
    this.reportChange()
    const peer = await api.call('peer.set_access', { params, body })
    this.print(flags.json, peer, () => `grants of ${name}: ${formatGrants(peer.grants ?? [])}`)
  }

  async #setPortal([name, ...others]: string[], address: string, flags: ChangeValues) {
    if (name === undefined || others.length > 0 || flags['dry-run'])
      throw new ShoalError('usage', '--iscsi-portal takes exactly one peer, and has no dry run')
    const api = this.client(flags)
    const params = { name }
    this.reportChange()
    if (address === 'none') {
      await api.call('portal.remove', { params })
      return this.print(flags.json, { removed: name }, () => `${name} has no iSCSI portal`)
    }
    const portal = await api.call('portal.set', { params, body: { address } })
    const verb = portal.state === 'listening' ? 'listens' : 'has not responded yet, and will listen'
    this.print(flags.json, portal, () => `${name} ${verb} for iSCSI on ${portal.address}`)
  }
}
