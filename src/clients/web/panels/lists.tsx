// The lists of tasks and of events, which the overview and their own pages share.
import type { Reply } from '../../../api/contract.ts'
import { formatDuration } from '../../../common/duration.ts'
import { taskActions } from '../actions/cluster.tsx'
import { ActionButtons } from '../actions/dialog.tsx'
import { Icon } from '../components/icon.tsx'
import { Empty, Message, Meter, StateBadge, toneOf } from '../components/ui.tsx'
import type { ClusterEvent } from '../data/client.ts'
import { useSession } from '../data/hooks.ts'
import { sentence, show, showTime } from '../data/text.ts'

type Task = Reply<'task.show'>

/** Shows each task with its progress. */
export function TaskList({ tasks }: { tasks: readonly Task[] }) {
  const { isScoped } = useSession()
  if (tasks.length === 0) {
    return (
      <Empty icon="tasks" title="No tasks are running">
        {isScoped ? 'Imports' : 'Resyncs, rebuilds, drains, scrubs, imports'}, merges, backups and
        restores appear here.
      </Empty>
    )
  }
  return (
    <ul class="rows">
      {tasks.map(task => (
        <li key={task.id} class="task">
          <div class="line">
            <strong class="kind">{task.kind.replaceAll('_', ' ')}</strong>
            <StateBadge state={task.state} />
            <span class="end">{task.total > 0 && show.percent(shareOf(task))}</span>
            <ActionButtons actions={taskActions(task, isScoped)} subject={task.id} />
          </div>
          <Meter share={shareOf(task)} tone={toneOf(task.state)} />
          <div class="line muted">
            <span>{sentence(task.message ?? task.id)}</span>
            <span class="end">{describeProgress(task)}</span>
          </div>
        </li>
      ))}
    </ul>
  )
}

function shareOf({ done, total }: Task): number {
  return total > 0 ? Math.min(1, done / total) : 0
}

function describeProgress({ done, total, unit, rate, eta_seconds }: Task): string {
  const amount = unit === 'bytes' ? show.size : show.count
  const parts = [
    total > 0 && unit !== 'percent' && `${amount(done)} of ${amount(total)}`,
    rate && `${amount(rate)}/s`,
    eta_seconds && `${formatDuration(1000 * Math.ceil(eta_seconds))} left`,
  ]
  return parts.filter(Boolean).join(' · ')
}

const severityNames = { info: 'Information', warn: 'Warning', error: 'Error' }

/** Shows events in the given order. */
export function EventList({ events }: { events: readonly ClusterEvent[] }) {
  if (events.length === 0) return <Empty icon="events" title="No events" />
  return (
    <ul class="rows">
      {events.map(event => (
        <li key={event.id} class="event">
          <span class={event.severity} role="img" aria-label={severityNames[event.severity]}>
            <Icon name={event.severity} />
          </span>
          <span>
            <Message text={event.message} />
          </span>
          <span class="about muted">
            <Subject text={event.subject} />
            <span class="code">{event.code}</span>
            <time>{showTime(event.time_ms)}</time>
          </span>
        </li>
      ))}
    </ul>
  )
}

/** Links to the page of a subject such as `volume db0`, if it has one. */
function Subject({ text }: { text: string }) {
  const [, kind = '', name] = /^(\w+) ([\w.-]+)$/.exec(text) ?? []
  const page = { peer: 'peers', disk: 'disks', volume: 'volumes' }[kind]
  // A peer or volume that no longer exists has only its ID.
  const isGone = kind !== 'disk' && /^\d+$/.test(name ?? '')
  return page && !isGone ? <a href={`#/${page}/${name}`}>{text}</a> : <span>{text}</span>
}
