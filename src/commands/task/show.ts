import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { formatTask } from '../../cli/format/tasks.ts'

export default class TaskShow extends ShoalCommand {
  static override summary = 'Show the progress, rate and remaining time of a task'
  static override description =
    'The task "rebalance" covers all movement of healthy data in the cluster. Its size is ' +
    'estimated from the usage that the disks report. Its rate is available from the second ' +
    'query onward.'
  static override examples = ['<%= config.bin %> task show rebalance']
  static override args = { id: Args.string({ required: true, description: 'task ID' }) }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(TaskShow)
    const api = this.client(flags)
    const params = { id: args.id }
    const task = await api.call('task.show', { params })
    const isRebalance = task.kind === 'rebalance'
    const limits = isRebalance ? await api.call('task.limits', { params }) : null
    const value = limits ? { ...task, limits } : task
    this.print(flags.json, value, () => formatTask(task, limits))
  }
}
