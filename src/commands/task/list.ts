import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import { taskColumns } from '../../cli/format/tasks.ts'

export default class TaskList extends ShoalCommand {
  static override summary = 'List the background tasks of the cluster and of this peer'
  static override examples = ['<%= config.bin %> task list']
  static override flags = listFlags

  async run(): Promise<void> {
    const { flags } = await this.parse(TaskList)
    const tasks = await this.client(flags).call('task.list')
    const options = this.listOptions(flags)
    this.print(false, tasks, () => renderList(tasks, taskColumns, task => task.id, options))
  }
}
