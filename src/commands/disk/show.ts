import { ShoalCommand } from '../../cli/base-command.ts'
import { formatDisk } from '../../cli/format/resources.ts'
import { idArg } from '../../cli/parse/id-arg.ts'

export default class DiskShow extends ShoalCommand {
  static override summary = 'Show a disk, with usage statistics if it is on this peer'
  static override examples = ['<%= config.bin %> disk show 1']
  static override args = { id: idArg('disk', 'shoal disk list') }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(DiskShow)
    const disk = await this.client(flags).call('disk.show', { params: { id: args.id } })
    this.print(flags.json, disk, () => formatDisk(disk))
  }
}
