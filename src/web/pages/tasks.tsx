// The background tasks with their progress.
import { TaskList } from '../components/lists.tsx'
import { PageHeader, usePaged } from '../components/ui.tsx'
import { useStatus } from '../data/hooks.ts'

/** Shows the tasks of the cluster, and those of the peer that serves the console. */
export function TasksPage() {
  const [tasks, more] = usePaged(useStatus().tasks)
  return (
    <>
      <PageHeader title="Tasks" />
      <div class="card">
        <TaskList tasks={tasks} />
        {more}
      </div>
    </>
  )
}
