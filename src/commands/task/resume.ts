import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatLimits } from '../../cli/format/tasks.ts'

export default class TaskResume extends ShoalCommand {
  static override summary = 'Resume a paused rebalance'
  static override examples = ['<%= config.bin %> task resume rebalance']
  static override args = {
    id: Args.string({ required: true, description: 'task ID; must be rebalance' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(TaskResume)
    const limits = await this.client(flags).call('task.resume', { params: { id: args.id } })
    this.print(flags.json, limits, () => `resumed ${args.id}: ${formatLimits(limits)}`)
  }
}
