import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { ifExistsFlag } from '../../cli/repeatable.ts'

export default class NamedScheduleRemove extends ShoalCommand {
  static override summary = 'Remove a named schedule'
  static override description =
    'Its snapshots and backups are kept. If another schedule backs a volume up to the same target, ' +
    'its backups expire as they would have; otherwise they no longer expire.'
  static override examples = ['<%= config.bin %> schedule remove nightly']
  static override args = { name: Args.string({ required: true, description: 'schedule name' }) }
  static override flags = ifExistsFlag

  async run(): Promise<void> {
    const { args, flags } = await this.parse(NamedScheduleRemove)
    const { name } = args
    const result = await this.client(flags).call('named_schedule.remove', { params: { name } })
    this.print(flags.json, result, () =>
      result.changed ? `removed schedule ${name}` : `there is no schedule ${name}`,
    )
  }
}
