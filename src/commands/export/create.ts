import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { attachmentFlags } from '../../cli/parse/driver-flags.ts'

export default class ExportCreate extends ShoalCommand {
  static override summary = 'Export a volume over NBD on a unix socket of this peer'
  static override description =
    'Prints the URI for clients such as nbdinfo, nbdcopy and QEMU. If this peer already ' +
    'exports the volume, it prints the existing URI. If another peer holds the volume, the ' +
    "command is refused until that peer's lease expires, after which this peer takes the " +
    'volume over. A snapshot is exported read-only, on any number of peers at once.\n\n' +
    'A virtual machine survives a restart of the peer if QEMU reconnects. To enable that, ' +
    'set reconnect-delay on the drive, for example to 600 seconds.'
  static override examples = [
    '<%= config.bin %> export create db0 --nbd --json',
    '<%= config.bin %> export create db0@monday --nbd',
  ]
  static override args = {
    volume: Args.string({ required: true, description: 'volume name, or VOLUME@SNAPSHOT' }),
  }
  static override flags = {
    takeover: Flags.boolean({
      description: 'take the volume over from another peer, whose clients then get I/O errors',
    }),
    ...attachmentFlags,
    'own-socket': Flags.boolean({ description: 'use a socket that serves only this export' }),
    nbd: Flags.boolean({ description: 'export over NBD (the default)', default: true }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ExportCreate)
    const created = await this.client(flags).call('export.create', {
      body: {
        volume: args.volume,
        kind: 'nbd',
        takeover: flags.takeover === true,
        handover_from: flags['handover-from'],
        transient: flags.transient,
        own_socket: flags['own-socket'],
      },
    })
    this.print(flags.json, created, () => created.uri)
  }
}
