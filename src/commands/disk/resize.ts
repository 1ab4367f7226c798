import { Flags } from '@oclif/core'
import { ChangeCommand, changeFlags, describeRisks, tryForecast } from '../../cli/change-command.ts'
import { withFileProgress } from '../../cli/file-progress.ts'
import { formatConsequences } from '../../cli/format/placement.ts'
import { idArg } from '../../cli/parse/id-arg.ts'
import { formatSize, parseNewSize } from '../../common/units.ts'

export default class DiskResize extends ChangeCommand {
  static override summary = 'Use the added space of an enlarged disk of this peer'
  static override description =
    'Enlarge the device, partition or file first, or give --size to extend a file. On a drive that was added with --stores, ' +
    'the last disk grows together with its partition. The disk ' +
    'keeps serving, and its share of the data grows in proportion. A disk cannot shrink, and ' +
    'can grow to at least 7 times the size at which it was added, up to 256 TiB.'
  static override examples = [
    '<%= config.bin %> disk resize 3',
    '<%= config.bin %> disk resize 3 --size 20GiB --dry-run',
  ]
  static override args = { id: idArg('disk', 'shoal disk list') }
  static override flags = {
    ...changeFlags,
    size: Flags.string({
      description: 'first extend a file to this size, or by an increment such as +10GiB',
      helpValue: 'SIZE',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(DiskResize)
    const api = this.client(flags)
    this.reportChange()
    const params = { id: args.id }
    const { path, size } = await api.call('disk.show', { params })
    const body = {
      size: flags.size === undefined ? null : await parseNewSize(flags.size, async () => size),
    }
    const change = { type: 'disk_resize', disk: args.id, ...body } as const
    if (flags['dry-run']) return this.preview(change, flags)
    // A full cluster may need the space while it cannot plan.
    const plan = await tryForecast(api, change).catch(() => null)
    const risks = describeRisks(plan)
    if (risks.length > 0) await this.confirmDestructive(risks.join('; '), String(args.id), flags)
    const disk = await withFileProgress(api, path, api.call('disk.resize', { params, body }))
    const before = formatSize(disk.previous_size)
    const after = formatSize(disk.size)
    if (disk.size > disk.previous_size) {
      this.print(flags.json, disk, () => `disk ${disk.id} grew from ${before} to ${after}`)
      for (const line of plan ? formatConsequences(plan) : []) this.note(line)
      return this.note('next: see the usable space: shoal df')
    }
    this.print(flags.json, disk, () => `disk ${disk.id} already uses all that it can: ${after}`)
    this.note(
      `next: check that the kernel has the new size of ${path}; a loop device needs losetup -c`,
    )
  }
}
