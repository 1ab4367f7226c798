import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../../cli/base-command.ts'
import { formatSchedule } from '../../../cli/format/snapshots.ts'
import { observedVolume } from '../../../cli/observed.ts'
import { parsePositiveDuration } from '../../../common/duration.ts'
import { parseRetention } from '../../../common/retention.ts'

export default class ScheduleAdd extends ShoalCommand {
  /** `shoal schedule add --volume` has replaced it. It stays for existing scripts. */
  static override hidden = true
  static override summary = 'Take snapshots of a volume periodically'
  static override description =
    'The cluster takes the first snapshot now, and then one at the start of each interval, in ' +
    'UTC. The shortest duration in --keep retains every snapshot, and each longer one retains a ' +
    'snapshot per unit: 24h,7d,4w keeps all of the last 24 hours, one for each of 7 days and one ' +
    'for each of 4 weeks. A schedule deletes only its own snapshots, and none that is attached ' +
    'or locked.'
  static override examples = [
    '<%= config.bin %> snapshot schedule add db0 --every 1h --keep 24h,7d,4w',
    '<%= config.bin %> snapshot schedule add db0 --every 1d --keep 30d --lock-for 14d',
  ]
  static override args = { volume: Args.string({ required: true, description: 'volume name' }) }
  static override flags = {
    every: Flags.string({
      required: true,
      description: 'interval between snapshots',
      helpValue: 'DURATION',
    }),
    keep: Flags.string({
      required: true,
      description: 'comma-separated retention times, in the units s, m, h, d and w',
      helpValue: 'DURATIONS',
    }),
    'lock-for': Flags.string({
      description: 'lock each snapshot for this time, with no override',
      helpValue: 'DURATION',
    }),
    replace: Flags.boolean({
      description:
        'replace the schedule of this interval; the new retention applies to its snapshots',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ScheduleAdd)
    await this.observe(() => observedVolume(this.client(flags), args.volume))
    const every_ms = parsePositiveDuration(flags.every)
    const lockFor = flags['lock-for']
    const lock_ms = lockFor === undefined ? null : parsePositiveDuration(lockFor)
    const added = await this.client(flags).call('schedule.add', {
      params: { name: args.volume },
      body: {
        every_ms,
        keep: parseRetention(flags.keep, every_ms),
        lock_ms,
        replace: flags.replace,
      },
    })
    this.print(flags.json, added, () => `snapshots of ${added.volume}: ${formatSchedule(added)}`)
  }
}
