import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatLayout, formatVolume } from '../../cli/format/resources.ts'
import { formatDamage } from '../../cli/format/scrub.ts'

export default class VolumeShow extends ShoalCommand {
  static override summary = 'Show a volume'
  static override description =
    'The used space is divided into live data and what only snapshots hold. A volume that is in ' +
    'use is measured for half a second, to show its I/O and what that waits for.\n\n' +
    'With both --layout and --damage, the JSON output has the keys layout and damage.'
  static override examples = [
    '<%= config.bin %> volume show db0',
    '<%= config.bin %> volume show db0 --layout',
    '<%= config.bin %> volume show db0 --damage',
  ]
  static override args = { name: Args.string({ required: true, description: 'volume name' }) }

  static override flags = {
    io: Flags.boolean({
      description: 'measure the I/O (default: unless --json is given)',
      allowNo: true,
    }),
    layout: Flags.boolean({ description: 'show which disks hold the data' }),
    damage: Flags.boolean({
      description: 'list the ranges with no good replica; each scrub lists up to 16 MiB per disk',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(VolumeShow)
    const params = { name: args.name }
    const api = this.client(flags)
    const layout = flags.layout ? await api.call('volume.layout', { params }) : null
    const damage = flags.damage ? await api.call('volume.damage', { params }) : null
    if (layout || damage) {
      const scrub = damage && (await api.call('volume.scrubbed', { params, query: {} }))
      const parts = () => [layout && formatLayout(layout), damage && formatDamage(damage, scrub)]
      const value = layout && damage ? { layout, damage } : (layout ?? damage)
      return this.print(flags.json, value, () => parts().filter(Boolean).join('\n\n'))
    }
    const volume = await api.call('volume.show', { params })
    const isMeasured = volume.attached !== null && (flags.io ?? !flags.json)
    const [space, io, coverages, clients] = await Promise.all([
      api.call('volume.space', { params }).catch(() => null),
      isMeasured
        ? api.call('volume.io', { params, query: { window_ms: 500 } }).catch(() => null)
        : null,
      // A token with a prefix may not read this.
      api.call('named_schedule.coverage', { query: { volume: args.name } }).catch(() => []),
      api.call('volume.clients', { params, query: {} }).catch(() => null),
    ])
    const shown = {
      ...volume,
      space,
      io,
      coverage: coverages[0] ?? null,
      clients: clients?.clients ?? null,
    }
    this.print(flags.json, shown, () => formatVolume(shown))
  }
}
