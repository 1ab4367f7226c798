import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import { namedScheduleColumns } from '../../cli/format/schedules.ts'

export default class NamedScheduleList extends ShoalCommand {
  static override summary = 'List the named schedules'
  static override description =
    'The schedules of single volumes are listed by "shoal snapshot schedule list" and ' +
    '"shoal backup schedule list".'
  static override examples = ['<%= config.bin %> schedule list']
  static override flags = listFlags

  async run(): Promise<void> {
    const { flags } = await this.parse(NamedScheduleList)
    const all = await this.client(flags).call('named_schedule.list')
    const options = this.listOptions(flags)
    this.print(false, all, () => renderList(all, namedScheduleColumns, one => one.name, options))
  }
}
