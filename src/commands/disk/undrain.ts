import { ChangeCommand, changeFlags, driveFlag } from '../../cli/change-command.ts'
import { idArg } from '../../cli/parse/id-arg.ts'

export default class DiskUndrain extends ChangeCommand {
  static override summary = 'Cancel the drain of a disk and let it receive data again'
  static override examples = ['<%= config.bin %> disk undrain 3']
  static override args = { id: idArg('disk', 'shoal disk list') }
  static override flags = { ...changeFlags, ...driveFlag }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(DiskUndrain)
    this.reportChange()
    const change = {
      type: 'disk_state' as const,
      disk: args.id,
      state: 'in' as const,
      ...(flags.drive && { drive: true }),
    }
    await this.change(change, flags, `${flags.drive ? 'the drive of ' : ''}disk ${args.id} is in`)
  }
}
