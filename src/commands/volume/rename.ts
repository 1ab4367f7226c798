import { Args, Flags } from '@oclif/core'
import { ifIdFlag, ShoalCommand } from '../../cli/base-command.ts'

export default class VolumeRename extends ShoalCommand {
  static override summary = 'Rename a volume'
  static override description =
    'The command is refused while the volume is exported or attached, because NBD clients ' +
    'such as virtual machines, and entries in /etc/fstab, refer to it by name. With --force, ' +
    'connected clients keep working, but they request the old name when they reconnect, for ' +
    'example after a restart of the peer. They are then refused until you reconfigure them. The ' +
    'old name stays reserved, so that they cannot reach another volume (shoal export reserved list).\n\n' +
    'Warning: a line that you have written into /etc/fstab yourself has no such protection, and ' +
    'would mount the next volume of the old name.'
  static override examples = ['<%= config.bin %> volume rename db0 db-old']
  static override args = {
    name: Args.string({ required: true, description: 'current volume name' }),
    to: Args.string({ required: true, description: 'new volume name' }),
  }
  static override flags = {
    ...ifIdFlag,
    force: Flags.boolean({ description: 'rename even if the volume is exported or attached' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeRename)
    const volume = await this.client(flags).call('volume.rename', {
      params: { name: args.name },
      body: { name: args.to, force: flags.force },
      ifId: flags['if-id'],
    })
    this.print(flags.json, volume, () => `renamed ${args.name} to ${volume.name}`)
  }
}
