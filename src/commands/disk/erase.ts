import { Args } from '@oclif/core'
import { confirmFlags, ShoalCommand } from '../../cli/base-command.ts'
import { openForErasure } from '../../cli/erase-disk.ts'
import { formatSize } from '../../common/units.ts'

export default class DiskErase extends ShoalCommand {
  static override summary = 'Overwrite a disk that has left its cluster with zeros'
  static override description =
    'The data of volumes remains on a disk after its removal. This command overwrites every ' +
    'block of a disk or a log device on this machine, and needs no daemon. It refuses a disk that ' +
    'is in use, that the cluster of a running daemon still has, or that other software has ' +
    'written. If the command is interrupted, Shoal reports the disk as partly erased until you ' +
    'repeat it.\n\n' +
    'A drive may keep old data in its spare blocks. Only its own secure erase reaches those.'
  static override examples = ['<%= config.bin %> disk erase /dev/sdb --confirm /dev/sdb']
  static override args = {
    path: Args.string({ required: true, description: 'block device or file' }),
  }
  static override flags = confirmFlags

  async run(): Promise<void> {
    const { args, flags } = await this.parse(DiskErase)
    const { path } = args
    const { size, contents, erase } = await openForErasure(this.localClient(flags), path)
    await this.confirmDestructive(`permanently erase ${path}; it holds ${contents}`, path, flags)
    await erase(!flags.json)
    const result = { erased: path, size, changed: true }
    this.print(flags.json, result, () => `erased ${path} (${formatSize(size)})`)
  }
}
