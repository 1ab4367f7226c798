import { ShoalCommand } from '../../cli/base-command.ts'
import { idArg } from '../../cli/parse/id-arg.ts'
import { exitCode } from '../../common/exit-code.ts'

export default class DiskSafeToRemove extends ShoalCommand {
  static override summary = 'Check whether a disk can be removed without losing data'
  static override description =
    'Exits with status 0 if no data depends on the disk. Otherwise it lists the reasons and ' +
    'exits with status 5.'
  static override examples = ['<%= config.bin %> disk safe-to-remove 3']
  static override args = { id: idArg('disk', 'shoal disk list') }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(DiskSafeToRemove)
    const check = await this.client(flags).call('disk.safe_to_remove', { params: { id: args.id } })
    this.print(flags.json, check, () =>
      check.safe
        ? `disk ${args.id} is safe to remove`
        : [`disk ${args.id} is not safe to remove:`, ...check.reasons].join('\n  '),
    )
    if (!check.safe) process.exitCode = exitCode.conflict
  }
}
