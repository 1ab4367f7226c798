import { Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { withFileProgress } from '../../cli/file-progress.ts'
import { diskSettings } from '../../cli/observed.ts'
import { idArg } from '../../cli/parse/id-arg.ts'
import { formatSize, parseNewSize } from '../../common/units.ts'

export default class DiskResize extends ShoalCommand {
  static override summary = 'Use the added space of an enlarged disk of this peer'
  static override description =
    'Enlarge the device, partition or file first, or give --size to extend a file. The disk ' +
    'keeps serving, and its share of the data grows in proportion. A disk cannot shrink, and ' +
    'can grow to at least 7 times the size at which it was added, up to 256 TiB.'
  static override examples = [
    '<%= config.bin %> disk resize 3',
    '<%= config.bin %> disk resize 3 --size 20GiB',
  ]
  static override args = { id: idArg('disk', 'shoal disk list') }
  static override flags = {
    size: Flags.string({
      description: 'first extend a file to this size, or by an increment such as +10GiB',
      helpValue: 'SIZE',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(DiskResize)
    const api = this.client(flags)
    await this.observe(() => diskSettings(api, args.id))
    const params = { id: args.id }
    const { path, size } = await api.call('disk.show', { params })
    const body = {
      size: flags.size === undefined ? null : await parseNewSize(flags.size, async () => size),
    }
    const disk = await withFileProgress(api, path, api.call('disk.resize', { params, body }))
    const before = formatSize(disk.previous_size)
    const after = formatSize(disk.size)
    if (disk.size > disk.previous_size) {
      this.print(flags.json, disk, () => `disk ${disk.id} grew from ${before} to ${after}`)
      return this.note('next: see the usable space: shoal df')
    }
    this.print(flags.json, disk, () => `disk ${disk.id} already uses all that it can: ${after}`)
    this.note(
      `next: check that the kernel has the new size of ${path}; a loop device needs losetup -c`,
    )
  }
}
