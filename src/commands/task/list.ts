import { Flags } from '@oclif/core'
import type { Reply } from '../../api/contract.ts'
import { listFlags, ShoalCommand } from '../../cli/base-command.ts'
import { renderList } from '../../cli/format/output.ts'
import { taskColumns } from '../../cli/format/tasks.ts'
import { formatDuration } from '../../common/duration.ts'
import type { Column } from '../../common/text/table.ts'

const finishedColumns: Column<Reply<'trend.tasks'>[number]>[] = [
  { header: 'id', value: row => row.id },
  { header: 'kind', value: row => row.kind },
  { header: 'state', value: row => row.state },
  { header: 'ended', value: row => new Date(row.ended_ms).toISOString() },
  { header: 'duration', value: row => formatDuration(row.ended_ms - row.started_ms) },
  { header: 'message', value: row => row.message ?? '-', isWide: true },
]

export default class TaskList extends ShoalCommand {
  static override summary = 'List the background tasks of the cluster and of this peer'
  static override examples = [
    '<%= config.bin %> task list',
    '<%= config.bin %> task list --finished',
  ]
  static override flags = {
    ...listFlags,
    finished: Flags.boolean({ description: 'list the latest tasks that have ended instead' }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(TaskList)
    const options = this.listOptions(flags)
    if (flags.finished) {
      const ended = await this.client(flags).call('trend.tasks')
      return this.print(false, ended, () =>
        renderList(ended, finishedColumns, one => one.id, options),
      )
    }
    const tasks = await this.client(flags).call('task.list')
    this.print(false, tasks, () => renderList(tasks, taskColumns, task => task.id, options))
  }
}
