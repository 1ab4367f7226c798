import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'

export default class VolumeRestore extends ShoalCommand {
  static override summary = 'Take a deleted volume out of the recycle bin'
  static override description =
    'The volume returns with its data, snapshots and schedules. If several deleted volumes had the ' +
    'same name, give the one that shoal volume list --deleted shows, which ends in the ID.'
  static override examples = [
    '<%= config.bin %> volume restore db0',
    '<%= config.bin %> volume restore db0~12 --as db0-old',
  ]
  static override args = {
    name: Args.string({ required: true, description: 'former volume name, or NAME~ID' }),
  }
  static override flags = {
    as: Flags.string({ description: 'restore the volume under this name', helpValue: 'NAME' }),
    'no-thick': Flags.boolean({
      description: 'make a thick volume thin, so that it reserves no space',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeRestore)
    const volume = await this.client(flags).call('volume.restore', {
      params: { name: args.name },
      body: { name: flags.as ?? null, ...(flags['no-thick'] && { thin: true }) },
    })
    this.print(flags.json, volume, () => `restored volume ${volume.name}`)
  }
}
