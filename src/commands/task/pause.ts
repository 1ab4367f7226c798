import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'

export default class TaskPause extends ShoalCommand {
  static override summary = 'Pause a background task'
  static override description =
    'The pause persists across restarts, until shoal task resume. Copies of replicas that are in ' +
    'progress are completed. Pausing a drain pauses the whole rebalance, and pausing a resync the ' +
    'whole rebuild. A placement group that cannot lose another member is rebuilt regardless.'
  static override examples = [
    '<%= config.bin %> task pause rebalance',
    '<%= config.bin %> task pause flatten-vm1',
  ]
  static override args = { id: Args.string({ required: true, description: 'task ID' }) }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(TaskPause)
    const task = await this.client(flags).call('task.pause', { params: { id: args.id } })
    this.print(flags.json, task, () =>
      task.state === 'done'
        ? `${task.id} has finished`
        : `paused ${task.id}; to resume: shoal task resume ${task.id}`,
    )
  }
}
