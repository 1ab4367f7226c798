import { Args } from '@oclif/core'
import { ShoalCommand } from '../../../cli/base-command.ts'
import { targetFlag } from '../../../cli/parse/site-flags.ts'
import { ifExistsFlag } from '../../../cli/repeatable.ts'

export default class BackupScheduleRemove extends ShoalCommand {
  /** `shoal schedule remove` has replaced it. It stays for existing scripts. */
  static override hidden = true
  static override summary = 'Remove a backup schedule'
  static override description =
    'Its backups are kept. If a named schedule backs the volume up to the same target, they expire ' +
    'as they would have; otherwise they no longer expire.'
  static override examples = ['<%= config.bin %> backup schedule remove db0 --to offsite']
  static override args = { volume: Args.string({ required: true, description: 'volume name' }) }
  static override flags = { ...ifExistsFlag, to: targetFlag }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(BackupScheduleRemove)
    const params = { volume: args.volume, target: flags.to }
    await this.client(flags).call('backup.unschedule', { params })
    this.print(
      flags.json,
      { removed: params, changed: true },
      () => `removed the schedule of ${args.volume} to ${flags.to}`,
    )
  }
}
