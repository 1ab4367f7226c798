import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { followSweep } from '../../cli/follow-sweep.ts'
import { Progress } from '../../common/text/progress.ts'

export default class VolumeFlatten extends ShoalCommand {
  static override summary = 'Make a clone independent of its snapshot'
  static override description =
    'A background task copies the data that the clone still reads from its snapshot. The clone ' +
    'can be used meanwhile, and its own snapshots are kept.'
  static override examples = ['<%= config.bin %> volume flatten staging --wait']
  static override args = { name: Args.string({ required: true, description: 'volume name' }) }
  static override flags = {
    wait: Flags.boolean({ char: 'w', description: 'wait until the copy is complete' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeFlatten)
    const api = this.client(flags)
    const { name } = args
    let volume = await api.call('volume.flatten', { params: { name } })
    while (flags.wait && volume.parent) {
      const progress = flags.json ? null : new Progress(`flatten of ${name}`, 'items')
      await followSweep(api, `flatten-${name}`, progress, text => this.note(text))
      volume = await api.call('volume.show', { params: { name } })
    }
    this.print(flags.json, volume, () =>
      volume.parent ? `flattening ${name}: shoal task show flatten-${name}` : `flattened ${name}`,
    )
  }
}
