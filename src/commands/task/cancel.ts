import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'

export default class TaskCancel extends ShoalCommand {
  static override summary = 'Abandon a background task'
  static override description =
    'A flatten, a scrub, a drain, a backup, a restore, an import and the replacement of a disk or a ' +
    'peer can be cancelled. So can a change of policy or key, which is then reversed in the background. No data ' +
    'is lost, and each can be started again. Most other tasks can be paused.'
  static override examples = ['<%= config.bin %> task cancel flatten-vm1']
  static override args = { id: Args.string({ required: true, description: 'task ID' }) }
  static override flags = {
    'dry-run': Flags.boolean({
      char: 'n',
      description: 'show the effect, without changing anything',
      default: false,
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(TaskCancel)
    const input = { params: { id: args.id }, query: { dry_run: flags['dry-run'] } }
    const task = await this.client(flags).call('task.cancel', input)
    const verb = { cancelled: 'cancelled', undoing: 'cancelling' }[task.state]
    const prefix = verb ? `${verb} ${task.id}: ` : ''
    this.print(flags.json, task, () => `${prefix}${task.message}`)
    if (flags['dry-run']) this.note('dry run: nothing was changed')
  }
}
