// The background tasks with their progress, and those that have ended.
import type { Reply } from '../../../api/contract.ts'
import { formatDuration } from '../../../common/duration.ts'
import { togglePause } from '../actions/cluster.tsx'
import { ActionButtons } from '../actions/dialog.tsx'
import { type Column, PagedTable, pageLength } from '../components/table.tsx'
import { Card, PageHeader, StateBadge } from '../components/ui.tsx'
import { slowRefreshMs, useQuery, useStatus } from '../data/hooks.ts'
import { sentence, showTime } from '../data/text.ts'
import { TaskList } from '../panels/lists.tsx'

const finishedColumns: Column<Reply<'trend.tasks'>[number]>[] = [
  {
    header: 'Task',
    cell: row => (
      <>
        {row.id}
        {row.message && <div class="muted">{sentence(row.message)}</div>}
      </>
    ),
  },
  { header: 'State', cell: row => <StateBadge state={row.state} /> },
  { header: 'Ended', class: 'short', cell: row => showTime(row.ended_ms) },
  {
    header: 'Duration',
    class: 'number wide',
    cell: row => formatDuration(row.ended_ms - row.started_ms),
  },
]

/** Shows the tasks of the cluster, and those of the peer that serves the console. */
export function TasksPage() {
  const { tasks } = useStatus()
  const finished = useQuery('trend.tasks', {}, slowRefreshMs)
  const rebuild = useQuery('task.show', { params: { id: 'rebuild' } }).data
  const rebalance = useQuery('task.show', { params: { id: 'rebalance' } }).data
  // These two can be paused also while they have no work, and are then not listed.
  const switches = [rebuild, rebalance].map(
    task => task && { ...togglePause(task), label: togglePause(task).title },
  )
  const omitted = tasks.length > pageLength && `The first ${pageLength} of ${tasks.length}`
  return (
    <>
      <PageHeader title="Tasks">
        <ActionButtons actions={switches} />
      </PageHeader>
      <Card title="Current" aside={<span class="muted">{omitted}</span>}>
        <TaskList tasks={tasks.slice(0, pageLength)} />
      </Card>
      <Card title="Finished">
        <PagedTable
          query={finished}
          columns={finishedColumns}
          rows={finished.data?.toReversed()}
          keyOf={row => `${row.id} ${row.ended_ms}`}
          empty={{ icon: 'tasks', title: 'No task has ended yet' }}
        />
      </Card>
    </>
  )
}
