import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatVolume } from '../../cli/format/resources.ts'
import { observedVolume } from '../../cli/observed.ts'
import { parseLabelChanges, removeLabelFlag } from '../../cli/parse/driver-flags.ts'

export default class VolumeLabel extends ShoalCommand {
  static override summary = 'Set or remove labels of a volume'
  static override description =
    'Labels that are not named stay unchanged. Volume drivers find their volumes by labels, so leave theirs alone.'
  static override examples = [
    '<%= config.bin %> volume label db0 team=web',
    '<%= config.bin %> volume label db0 --remove team',
  ]
  static override strict = false
  static override args = {
    name: Args.string({ required: true, description: 'volume name' }),
    label: Args.string({ description: 'KEY=VALUE; may be repeated' }),
  }
  static override flags = removeLabelFlag

  async run(): Promise<void> {
    const { args, argv, flags } = await this.parse(VolumeLabel)
    await this.observe(() => observedVolume(this.client(flags), args.name))
    const volume = await this.client(flags).call('volume.label', {
      params: { name: args.name },
      body: { labels: parseLabelChanges(argv.slice(1) as string[], flags.remove) },
    })
    this.print(flags.json, volume, () => formatVolume(volume))
  }
}
