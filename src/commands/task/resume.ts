import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'

export default class TaskResume extends ShoalCommand {
  static override summary = 'Resume a paused task'
  static override examples = ['<%= config.bin %> task resume rebalance']
  static override args = { id: Args.string({ required: true, description: 'task ID' }) }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(TaskResume)
    const task = await this.client(flags).call('task.resume', { params: { id: args.id } })
    this.print(flags.json, task, () => `resumed ${task.id}: ${task.message ?? task.state}`)
  }
}
