import { Flags } from '@oclif/core'
import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import { coverageColumns } from '../../cli/format/schedules.ts'

export default class NamedScheduleStatus extends ShoalCommand {
  /** `shoal schedule list --volumes` has replaced it. It stays for existing scripts. */
  static override hidden = true
  static override summary = 'Show which volumes are protected, unprotected or overdue'
  static override description =
    'The list covers named schedules, the schedules of single volumes, and mirrors. A volume ' +
    'is unprotected if it has none of them, and overdue if one has missed two intervals. The ' +
    'worst come first.'
  static override examples = ['<%= config.bin %> schedule status --problems']
  static override flags = {
    ...listFlags,
    problems: Flags.boolean({
      description: 'list only the volumes that are unprotected, failing or overdue',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(NamedScheduleStatus)
    const all = await this.client(flags).call('named_schedule.coverage')
    const shown = all.filter(one => !flags.problems || !['ok', 'pending'].includes(one.state))
    const options = this.listOptions(flags)
    this.print(false, shown, () => renderList(shown, coverageColumns, one => one.volume, options))
  }
}
