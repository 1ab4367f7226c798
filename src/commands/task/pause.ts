import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'

export default class TaskPause extends ShoalCommand {
  static override summary = 'Pause the rebalancing of healthy data'
  static override description =
    'Moves in progress are completed, and degraded placement groups are still rebuilt. The ' +
    'pause applies to the whole cluster and persists across restarts, until shoal task ' +
    'resume.'
  static override examples = ['<%= config.bin %> task pause rebalance']
  static override args = {
    id: Args.string({ required: true, description: 'task ID; must be rebalance' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(TaskPause)
    const limits = await this.client(flags).call('task.pause', { params: { id: args.id } })
    this.print(
      flags.json,
      limits,
      () => `paused ${args.id}; to resume: shoal task resume ${args.id}`,
    )
  }
}
