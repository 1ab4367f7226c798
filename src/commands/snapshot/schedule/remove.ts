import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../../cli/base-command.ts'
import { formatSchedule } from '../../../cli/format/snapshots.ts'
import { ifExistsFlag } from '../../../cli/repeatable.ts'
import { parsePositiveDuration } from '../../../common/duration.ts'

export default class ScheduleRemove extends ShoalCommand {
  /** `shoal schedule remove` has replaced it. It stays for existing scripts. */
  static override hidden = true
  static override summary = 'Remove snapshot schedules of a volume'
  static override description =
    'The snapshots that a schedule has taken stay until you delete them, or until a new schedule ' +
    'with the same interval thins them out.'
  static override examples = ['<%= config.bin %> snapshot schedule remove db0 --every 1h']
  static override args = { volume: Args.string({ required: true, description: 'volume name' }) }
  static override flags = {
    ...ifExistsFlag,
    every: Flags.string({
      description: 'interval of the schedule to remove (default: all schedules of the volume)',
      helpValue: 'DURATION',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ScheduleRemove)
    const query = flags.every === undefined ? {} : { every_ms: parsePositiveDuration(flags.every) }
    const params = { name: args.volume }
    const removed = await this.client(flags).call('schedule.remove', { params, query })
    const changed = removed.map(one => ({ ...one, changed: true }))
    this.print(flags.json, changed, () =>
      removed.map(one => `removed from ${one.volume}: ${formatSchedule(one)}`).join('\n'),
    )
  }
}
