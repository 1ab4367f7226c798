// The lists of tasks and of events, which the overview and their own pages share.
import type { Reply } from '../../api/contract.ts'
import { formatDuration } from '../../common/duration.ts'
import type { ClusterEvent } from '../data/client.ts'
import { sentence, show } from '../data/text.ts'
import { Icon } from './icon.tsx'
import { Empty, Message, Meter, StateBadge, toneOf } from './ui.tsx'

type Task = Reply<'task.show'>

/** Shows each task with its progress. */
export function TaskList({ tasks }: { tasks: readonly Task[] }) {
  if (tasks.length === 0) {
    return (
      <Empty icon="tasks" title="No tasks are running">
        Resyncs, rebuilds, drains, scrubs and merges appear here.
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
          <span class="code muted">{event.code}</span>
          <Time ms={event.time_ms} />
        </li>
      ))}
    </ul>
  )
}

/** Shows the local time, and also the date unless it is today's. */
function Time({ ms }: { ms: number }) {
  const date = new Date(ms)
  const isToday = date.toDateString() === new Date().toDateString()
  const day = isToday ? '' : `${date.toLocaleDateString('en', { month: 'short', day: 'numeric' })} `
  return (
    <time class="muted" dateTime={date.toISOString()} title={date.toString()}>
      {day + date.toTimeString().slice(0, 8)}
    </time>
  )
}
