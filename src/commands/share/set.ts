import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatShare } from '../../cli/format/shares.ts'
import { listFlag } from '../../cli/parse/iscsi-flags.ts'
import { shareAccessFlags } from '../../cli/parse/share-flags.ts'
import { ShoalError } from '../../common/errors.ts'

export default class ShareSet extends ShoalCommand {
  static override summary = 'Change the networks or the peers of a share, or move it'
  static override description =
    'Networks and peers that are not named keep their settings. Removing a network from an SMB ' +
    'share restarts its server, so all its clients reconnect.\n\n' +
    'A disabled share keeps its settings, and detaches its volume, for example for a rollback.'
  static override examples = [
    '<%= config.bin %> share set docs --allow 10.0.1.0/24 --remove-network 10.0.0.0/24',
    '<%= config.bin %> share set docs --serve-on p2',
  ]
  static override args = { name: Args.string({ required: true, description: 'share name' }) }
  static override flags = {
    ...shareAccessFlags,
    'remove-network': listFlag('network that loses its access', 'ADDRESS/BITS'),
    'add-peer': listFlag('peer that may serve the share from now on', 'NAME'),
    'remove-peer': listFlag('peer that may no longer serve it', 'NAME'),
    'serve-on': Flags.string({ description: 'move the share to this standby', helpValue: 'PEER' }),
    enable: Flags.boolean({ description: 'serve the share again', exclusive: ['disable'] }),
    disable: Flags.boolean({ description: 'stop serving the share', exclusive: ['serve-on'] }),
    'reuse-name': Flags.boolean({
      description:
        'enable the share although its volume has changed since it was disabled by force',
      dependsOn: ['enable'],
    }),
    force: Flags.boolean({
      description:
        'disable the share even if clients are connected, or remove its only working peer',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ShareSet)
    this.reportChange()
    const change = {
      networks: flags.allow ?? [],
      read_only_networks: flags['allow-read-only'] ?? [],
      remove_networks: flags['remove-network'] ?? [],
      root_squash: flags['root-squash'] ?? null,
      privileged_ports: flags['privileged-ports'],
      require_encryption: flags['require-encryption'],
      add_peers: flags['add-peer'] ?? [],
      remove_peers: flags['remove-peer'] ?? [],
      serve_on: flags['serve-on'] ?? null,
      enabled: flags.enable || flags.disable ? flags.enable === true : null,
    }
    const values = Object.values(change).flat()
    if (values.every(value => value === null || value === undefined))
      throw new ShoalError('usage', 'nothing to change', { next: 'shoal share set --help' })
    const body = { ...change, force: flags.force === true, reuse_name: flags['reuse-name'] }
    const share = await this.client(flags).call('share.set', { params: args, body })
    this.print(flags.json, share, () => formatShare(share))
  }
}
