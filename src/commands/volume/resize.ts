import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatVolume } from '../../cli/format/resources.ts'
import { parseSize } from '../../common/units.ts'

export default class VolumeResize extends ShoalCommand {
  static override summary = 'Grow a volume, even while it is attached'
  static override description =
    'An attached device keeps its size until it is attached again. The next shoal mount, or ' +
    'the next start of a container, also grows the file system.'
  static override examples = [
    '<%= config.bin %> volume resize db0 200GiB',
    '<%= config.bin %> volume resize db0 +10GiB',
  ]
  static override args = {
    name: Args.string({ required: true, description: 'volume name' }),
    size: Args.string({ required: true, description: 'new size, or an increment such as +10GiB' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeResize)
    const api = this.client(flags)
    const params = { name: args.name }
    const isIncrement = args.size.startsWith('+')
    const bytes = parseSize(isIncrement ? args.size.slice(1) : args.size)
    const size = isIncrement ? (await api.call('volume.show', { params })).size + bytes : bytes
    const volume = await api.call('volume.resize', { params, body: { size } })
    this.print(flags.json, volume, () => formatVolume(volume))
  }
}
