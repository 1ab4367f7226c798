import { Args, Flags } from '@oclif/core'
import type { Contract } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatShare } from '../../cli/format/shares.ts'
import { listFlag } from '../../cli/parse/iscsi-flags.ts'
import { shareAccessFlags } from '../../cli/parse/share-flags.ts'
import { createOnce, ifAbsentFlag } from '../../cli/repeatable.ts'
import { isSame, notKept } from '../../common/if-absent.ts'
import { withPrefixLength } from '../../common/initiators.ts'
import { parseSize } from '../../common/units.ts'

export default class ShareCreate extends ShoalCommand {
  static override summary = 'Create an NFS or SMB share'
  static override description =
    'A share is a file system on a volume of the same name, with an address of its own. One peer ' +
    'serves it at a time. If that peer fails, another one takes the volume and the address over, ' +
    'and the clients continue. The peers need NFS-Ganesha or Samba; shoal doctor names what is ' +
    'missing.\n\n' +
    'Only clients from the allowed networks have access. SMB clients also need an account; see ' +
    'shoal share user set. To grow a share or to take snapshots, use the commands for its volume.'
  static override examples = [
    '<%= config.bin %> share create docs --size 1TiB --nfs --address 10.0.0.50/24 --allow 10.0.0.0/24',
    '<%= config.bin %> share create office --size 1TiB --smb --address 10.0.0.51/24 --allow 10.0.0.0/24',
  ]
  static override args = { name: Args.string({ required: true, description: 'share name' }) }
  static override flags = {
    ...ifAbsentFlag,
    nfs: Flags.boolean({ description: 'serve NFS version 4', exactlyOne: ['nfs', 'smb'] }),
    smb: Flags.boolean({ description: 'serve SMB versions 2 and 3', exactlyOne: ['nfs', 'smb'] }),
    address: Flags.string({
      required: true,
      description: "unused IP address in a network of the peers, with that network's prefix length",
      helpValue: 'ADDRESS/BITS',
    }),
    size: Flags.string({
      description: 'size of the new volume; without it, the existing volume is used',
      helpValue: 'SIZE',
    }),
    policy: Flags.string({
      description: 'policy that protects the new volume (default: the policy named default)',
      helpValue: 'NAME',
      dependsOn: ['size'],
    }),
    encrypt: Flags.boolean({ description: 'encrypt the new volume', dependsOn: ['size'] }),
    mkfs: Flags.string({
      description: 'file system to create if the volume holds no data',
      options: ['ext4', 'xfs'],
      default: 'ext4',
    }),
    'reuse-name': Flags.boolean({
      description: 'use the address although clients of an earlier share may still reconnect to it',
    }),
    ...shareAccessFlags,
    peer: listFlag(
      'peer that may serve the share, up to eight (default: three are chosen)',
      'NAME',
    ),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ShareCreate)
    const { name } = args
    const { peer: peers = [], ...server } = flags
    const api = this.client(server)
    const body: Contract['share.create']['body'] = {
      name,
      protocol: flags.nfs ? 'nfs' : 'smb',
      address: flags.address,
      size: flags.size === undefined ? null : parseSize(flags.size),
      policy: flags.policy ?? null,
      encrypt: flags.encrypt,
      file_system: flags.mkfs === 'xfs' ? 'xfs' : 'ext4',
      networks: flags.allow ?? [],
      read_only_networks: flags['allow-read-only'] ?? [],
      root_squash: flags['root-squash'] ?? true,
      privileged_ports: flags['privileged-ports'],
      require_encryption: flags['require-encryption'],
      peers,
      reuse_name: flags['reuse-name'],
    }
    const volume = () => api.call('volume.show', { params: { name }, query: { usage: false } })
    const share = await createOnce(flags, {
      what: `share ${name}`,
      find: async () => (await api.call('share.list')).find(one => one.volume === name),
      request: body,
      rules: own => ({
        name: true,
        size: (body.size ?? 0) <= own.size,
        policy: body.policy === null || (async () => (await volume()).policy === body.policy),
        encrypt: !body.encrypt || (async () => (await volume()).encrypted),
        networks: isSame(body.networks.map(withPrefixLength), own.networks),
        read_only_networks: isSame(
          body.read_only_networks.map(withPrefixLength),
          own.read_only_networks,
        ),
        peers:
          peers.length === 0 ||
          isSame(
            peers,
            own.peers.map(one => one.name),
          ),
        // It applies only to a blank volume.
        file_system: notKept,
        reuse_name: notKept,
        enabled: notKept,
      }),
      create: () => api.call('share.create', { body }),
    })
    this.print(flags.json, share, () => formatShare(share))
    if (share.peers.length === 1) this.note('the share has one peer, and fails with it')
    if (share.networks.length + share.read_only_networks.length === 0)
      this.note(`no client has access yet; next: shoal share set ${name} --allow NETWORK`)
    if (flags.json) return
    if (flags.smb) this.note(`next: shoal share user set ${name} USER`)
    else this.note(`on a client: mount -t nfs4 ${new URL(share.uri).hostname}:/${name} DIR`)
  }
}
