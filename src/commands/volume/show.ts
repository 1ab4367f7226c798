import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatLayout, formatVolume } from '../../cli/format/resources.ts'
import { formatDamage } from '../../cli/format/scrub.ts'

export default class VolumeShow extends ShoalCommand {
  static override summary = 'Show a volume'
  static override examples = [
    '<%= config.bin %> volume show db0',
    '<%= config.bin %> volume show db0 --layout',
    '<%= config.bin %> volume show db0 --damage',
  ]
  static override args = { name: Args.string({ required: true, description: 'volume name' }) }

  static override flags = {
    layout: Flags.boolean({ description: 'show which disks hold the data' }),
    damage: Flags.boolean({
      description: 'list the ranges with no good replica; each scrub lists up to 16 MiB per disk',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeShow)
    const params = { name: args.name }
    if (flags.layout) {
      const layout = await this.client(flags).call('volume.layout', { params })
      this.print(flags.json, layout, () => formatLayout(layout))
      return
    }
    if (flags.damage) {
      const damage = await this.client(flags).call('volume.damage', { params })
      const scrub = await this.client(flags).call('volume.scrubbed', { params, query: {} })
      this.print(flags.json, damage, () => formatDamage(damage, scrub))
      return
    }
    const volume = await this.client(flags).call('volume.show', { params })
    this.print(flags.json, volume, () => formatVolume(volume))
  }
}
