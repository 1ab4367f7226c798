import { ChangeCommand, changeFlags, driveFlag } from '../../cli/change-command.ts'
import { idArg } from '../../cli/parse/id-arg.ts'

export default class DiskDrain extends ChangeCommand {
  static override summary = 'Move all data off a disk'
  static override description =
    'Each placement group on the disk is assigned a replacement disk. The draining disk ' +
    'keeps serving a replica until its replacement is in sync. A replica stays if no other ' +
    'disk is eligible for it. Once the disk is empty, it can be removed.'
  static override examples = [
    '<%= config.bin %> disk drain 3 --dry-run',
    '<%= config.bin %> disk drain 3',
  ]
  static override args = { id: idArg('disk', 'shoal disk list') }
  static override flags = { ...changeFlags, ...driveFlag }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(DiskDrain)
    this.reportChange()
    const change = {
      type: 'disk_state' as const,
      disk: args.id,
      state: 'draining' as const,
      ...(flags.drive && { drive: true }),
    }
    await this.change(
      change,
      flags,
      `${flags.drive ? 'the drive of ' : ''}disk ${args.id} is draining`,
    )
  }
}
