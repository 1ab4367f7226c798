import { Args, Flags } from '@oclif/core'
import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { ExportedBackups, isBackupName } from '../../cli/backup-exports.ts'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import type { ConfirmValues } from '../../cli/confirm.ts'
import { confirmMove, describeMove, formatAddresses } from '../../cli/export-moves.ts'
import { createNvmeExport, nvmeFlags } from '../../cli/nvme-exports.ts'
import { attachmentFlags } from '../../cli/parse/driver-flags.ts'
import { accessFlags, listFlag } from '../../cli/parse/iscsi-flags.ts'
import { ShoalError } from '../../common/errors.ts'
import { formatNvmeConnect, nvmeSecretAdvice } from '../../common/nvme-connect.ts'

export default class ExportCreate extends ShoalCommand {
  static override summary =
    'Export a volume over NBD or vhost-user on this peer, or over iSCSI or NVMe'
  static override description =
    'NBD is served on a unix socket of this peer, which leads to no other volume. Only one process ' +
    'can write, unless the volume is shared. ' +
    'The command prints the URI for clients such as nbdinfo, nbdcopy and QEMU. If this peer already ' +
    'exports the volume, it prints the existing URI. If another peer holds the volume, the ' +
    "command is refused until that peer's lease expires, after which this peer takes the " +
    'volume over. A snapshot is exported read-only, on any number of peers at once.\n\n' +
    "The URI contains the volume's ID. The plain name works too, unless another " +
    'volume of that name was taken from its clients by force.\n\n' +
    'A virtual machine survives a restart of the peer if QEMU reconnects. To enable that, ' +
    'set reconnect-delay on the drive, for example to 600 seconds. A process that has lost ' +
    'its export, for example by a takeover, is refused by every later export of the volume.\n\n' +
    'A backup is exported read-only on a voter, over NBD. Only the parts that a client reads are ' +
    'downloaded, and each is verified. Retention keeps the backup until you delete the export.\n\n' +
    'With --vhost-user, one virtual machine on this peer uses the volume through shared memory, ' +
    'which is faster than NBD. The command prints the path of the socket. The machine needs ' +
    'QEMU 10.0 or newer, and its memory must be shared.\n\n' +
    'With --from, this peer takes over all exports that another peer has on unix sockets, in one ' +
    'step. The command prints their new addresses, and names the volumes that stay.\n\n' +
    'With --listen, NBD is served over TCP with TLS, to the named hosts only; see shoal host ' +
    'create --tls-dir. A host can write to a shared volume through only one peer, because multipath is unsafe with NBD.\n\n' +
    'With --iscsi, several peers serve the volume at once as its gateways, and the command prints ' +
    'the URI of each path. Only the named hosts may log in; see shoal host create. The gateways ' +
    'need portals; see shoal peer set. The volume cannot be attached while it has this export.\n\n' +
    'With --nvme, one peer serves the volume through the kernel, and another one takes over if it ' +
    'fails. The command prints how a Linux host connects to each path. A peer listens at the address ' +
    'of its iSCSI portal, or else at its cluster address; --peer NAME=ADDRESS selects another one.'
  static override examples = [
    '<%= config.bin %> export create db0 --nbd --json',
    '<%= config.bin %> export create db0@monday --nbd',
    '<%= config.bin %> export create offsite/vm0@backup-20300131-020000-3fa8',
    '<%= config.bin %> export create vm0 --vhost-user',
    '<%= config.bin %> export create --from p1',
    '<%= config.bin %> export create img --nbd --listen 10.0.0.1 --host kvm1',
    '<%= config.bin %> export create vm0 --iscsi --host esx1,esx2',
    '<%= config.bin %> export create db0 --nvme --host db1',
  ]
  static override args = {
    volume: Args.string({
      description:
        'volume name, VOLUME@SNAPSHOT, or a backup as TARGET/VOLUME[@SNAPSHOT]; omitted with --from',
    }),
  }
  static override flags = {
    takeover: Flags.boolean({
      description: 'take the volume over from another peer, whose clients then get I/O errors',
    }),
    from: Flags.string({
      description: 'take over all exports that this other peer has on unix sockets',
      helpValue: 'PEER',
      exclusive: [
        'nbd',
        'vhost-user',
        'iscsi',
        'nvme',
        'listen',
        'reuse-name',
        'handover-from',
        'transient',
        'host',
        'read-only-host',
      ],
    }),
    'dry-run': Flags.boolean({
      char: 'n',
      description: 'with --from, only list the exports that would move',
      dependsOn: ['from'],
    }),
    ...confirmFlags,
    ...attachmentFlags,
    listen: Flags.string({
      description: 'serve NBD with TLS at this IP address of the peer (default port: 10809)',
      helpValue: 'ADDRESS',
      exclusive: ['iscsi', 'handover-from', 'transient'],
    }),
    'reuse-name': Flags.boolean({
      description:
        'use the name although the clients of an earlier export may still reconnect to it',
    }),
    user: Flags.string({
      description:
        'local user that may open the socket (default: the only member of the group shoal-export)',
      helpValue: 'NAME',
      exclusive: ['iscsi', 'nvme', 'listen', 'from'],
    }),
    nbd: Flags.boolean({ description: 'export over NBD (the default)' }),
    'vhost-user': Flags.boolean({
      description: 'export as a vhost-user-blk device, for one virtual machine on this peer',
      exclusive: ['nbd', 'iscsi', 'listen', 'reuse-name'],
    }),
    iscsi: Flags.boolean({
      description: 'export over iSCSI',
      exclusive: ['nbd', 'takeover', 'handover-from', 'transient'],
    }),
    ...nvmeFlags,
    ...accessFlags,
    peer: listFlag(
      'peer that serves the export; for iSCSI up to eight (default: three are chosen)',
      'NAME',
    ),
    target: Flags.string({
      description: 'iSCSI name of the target (default: derived from the cluster and the volume)',
      helpValue: 'IQN',
      dependsOn: ['iscsi'],
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ExportCreate)
    const { peer: peers = [], host: hosts = [], 'read-only-host': readers = [], ...server } = flags
    if (flags.from !== undefined && args.volume === undefined && peers.length <= 1)
      return this.#move(this.client({ ...server, peer: peers[0] }), flags.from, flags)
    const volume = requireVolume(args.volume, flags.from)
    if (isBackupName(volume)) {
      refuseForBackup(flags, peers)
      return this.#exportBackup(this.client({ ...server, peer: peers[0] }), volume, flags.json)
    }
    const reuse_name = flags['reuse-name']
    this.reportChange()
    if (flags.nvme) {
      const body = { volume, hosts, peers, reuse_name }
      const created = await createNvmeExport(this.client(server), body, flags)
      this.print(flags.json, created, () => formatNvmeConnect(created))
      this.note(nvmeSecretAdvice)
      if (hosts.length === 0)
        this.note(`no host has access yet; next: shoal export set ${volume} --host NAME`)
      if (created.peers.length === 1) this.note('the export has one peer, and fails with it')
      return
    }
    if (flags.iscsi) {
      const access = { hosts, read_only_hosts: readers }
      const body = {
        volume,
        ...access,
        peers,
        target: flags.target ?? null,
        reuse_name,
      }
      const target = await this.client(server).call('iscsi.create', { body })
      this.print(flags.json, target, () => target.uris.join('\n'))
      if (target.hosts.length === 0)
        this.note(`no host has access yet; next: shoal export set ${volume} --host NAME`)
      if (target.paths.length === 1) this.note('the export has one gateway, and fails with it')
      return
    }
    if (flags.listen !== undefined && peers.length <= 1) {
      const access = { hosts, read_only_hosts: readers, takeover: flags.takeover === true }
      const body = { volume, listen: flags.listen, ...access, reuse_name }
      const api = this.client({ ...server, peer: peers[0] })
      return this.#printTls(flags.json, await api.call('nbd.create', { body }), body)
    }
    if (peers.length > 1 || hosts.length + readers.length > 0)
      throw new ShoalError('usage', 'an export on a unix socket has no hosts, and one peer', {
        next: 'add --iscsi, or --listen ADDRESS for NBD on one peer',
      })
    const created = await this.client({ ...server, peer: peers[0] }).call('export.create', {
      body: {
        volume,
        kind: flags['vhost-user'] ? 'vhost-user' : 'nbd',
        takeover: flags.takeover === true,
        handover_from: flags['handover-from'],
        transient: flags.transient,
        user: flags.user,
        reuse_name,
      },
    })
    this.#printNbd(flags.json, created)
  }

  async #exportBackup(api: ApiClient, name: string, json: boolean): Promise<void> {
    const created = await new ExportedBackups(api).create(name)
    if (created.warning) this.note(`warning: ${created.warning}`)
    this.note(`${created.backup} is exported read-only on ${created.peer}`)
    this.print(json, created, () => created.uri!)
  }

  async #move(
    api: ApiClient,
    from: string,
    flags: ConfirmValues & { json: boolean; takeover?: boolean; 'dry-run'?: boolean },
  ): Promise<void> {
    const dry_run = flags['dry-run'] === true
    const move = flags.takeover
      ? await confirmMove(from, api, flags['dry-run'] === true, (action, name) =>
          this.confirmDestructive(action, name, flags),
        )
      : undefined
    const moved = await (move?.run() ?? api.call('export.move', { body: { from, dry_run } }))
    const result = { ...moved, changed: !dry_run && moved.exports.length > 0 }
    this.print(flags.json, result, () => formatAddresses(moved))
    this.note(describeMove(moved, dry_run))
  }

  #printNbd(json: boolean, created: Reply<'export.create'>): void {
    this.print(json, created, () => created.uri)
    if (!created.name_reserved) return
    this.note(
      `the plain name ${created.volume} is refused, because clients ` +
        'of another volume may still use it; once they are stopped, repeat this with --reuse-name',
    )
  }

  #printTls(
    json: boolean,
    created: Reply<'nbd.create'>,
    access: { hosts: string[]; read_only_hosts: string[] },
  ): void {
    this.#printNbd(json, created)
    if (access.hosts.length + access.read_only_hosts.length === 0)
      this.note(`no host was named; next: shoal export set ${created.volume} --host NAME`)
  }
}

/** The flags that ask for more than NBD on a unix socket. */
const flagsOfVolumes = [
  'iscsi',
  'nvme',
  'vhost-user',
  'listen',
  'host',
  'read-only-host',
  'takeover',
  'handover-from',
  'transient',
  'user',
]

function refuseForBackup(flags: Record<string, unknown>, peers: string[]): void {
  if (peers.length <= 1 && !flagsOfVolumes.some(name => flags[name])) return
  throw new ShoalError(
    'usage',
    'a backup is exported only over NBD, on a unix socket of one voter',
    {
      next: 'omit the other flags, or restore the backup and export that volume',
    },
  )
}

function requireVolume(volume: string | undefined, from: string | undefined): string {
  if (volume !== undefined && from === undefined) return volume
  throw new ShoalError(
    'usage',
    'name either a volume, or with --from a peer whose exports move to one other',
    { next: 'shoal export create --help' },
  )
}
