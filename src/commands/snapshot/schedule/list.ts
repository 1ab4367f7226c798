import { Args } from '@oclif/core'
import { listFlags, ShoalCommand } from '../../../cli/base-command.ts'
import { renderList } from '../../../cli/format/output.ts'
import { scheduleColumns } from '../../../cli/format/snapshots.ts'

export default class ScheduleList extends ShoalCommand {
  /** `shoal schedule list` has replaced it. It stays for existing scripts. */
  static override hidden = true
  static override summary = 'List snapshot schedules'
  static override description =
    'In the column KEEP, 7 x 1d means the first snapshot of each of the last 7 days that have one.'
  static override examples = ['<%= config.bin %> snapshot schedule list']
  static override args = {
    volume: Args.string({ description: 'list only the schedules of this volume' }),
  }
  static override flags = listFlags

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ScheduleList)
    const query = args.volume === undefined ? {} : { volume: args.volume }
    const all = await this.client(flags).call('schedule.list', { query })
    const options = this.listOptions(flags)
    this.print(false, all, () => renderList(all, scheduleColumns, one => one.volume, options))
  }
}
