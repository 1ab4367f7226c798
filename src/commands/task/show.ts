import { Args, Flags } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { followTask } from '../../cli/follow-task.ts'
import { formatTask } from '../../cli/format/tasks.ts'
import { ShoalError } from '../../common/errors.ts'

export default class TaskShow extends ShoalCommand {
  static override summary = 'Show the progress of a task, or its outcome'
  static override description =
    'The task "rebuild" covers the creation of missing replicas, and "rebalance" all movement of ' +
    'healthy data. Their size is estimated from the usage that the disks report, and their rate ' +
    'is available from the second query onward. In the state no_space, a task waits because its ' +
    'next replica would fill a disk beyond 90 %.'
  static override examples = [
    '<%= config.bin %> task show rebalance',
    '<%= config.bin %> task show rebuild',
  ]
  static override args = { id: Args.string({ required: true, description: 'task ID' }) }
  static override flags = {
    wait: Flags.boolean({ description: 'wait for the outcome, and fail unless the task succeeds' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(TaskShow)
    const api = this.client(flags)
    const params = { id: args.id }
    let task = await api.call('task.show', { params }).catch(thrown => {
      // A name finds only a running task, and the one to wait for may have ended already.
      const last = flags.wait && thrown instanceof ShoalError ? thrown.data?.task : undefined
      if (typeof last !== 'string') throw thrown
      return api.call('task.show', { params: { id: last } })
    })
    if (flags.wait && (task.task ?? task.started_at) === undefined) {
      throw new ShoalError('usage', `${task.id} keeps no outcome to wait for`, {
        why: 'it follows from the state of the cluster or from a schedule',
        next: `see its progress: shoal task show ${task.id}`,
      })
    }
    if (flags.wait)
      task = await followTask(
        api,
        task.task ?? task.id,
        flags.json ? null : text => this.note(text),
      )
    const isRebalance = task.kind === 'rebalance'
    const limits = isRebalance ? await api.call('task.limits', { params }) : null
    const value = limits ? { ...task, limits } : task
    this.print(flags.json, value, () => formatTask(task, limits))
  }
}
