// Formats a recorded minute for `shoal top --at`. Times are in this machine's time zone, like the flag.
import type { Reply } from '../../api/contract.ts'
import { formatDelay, formatDelayCause } from '../../common/text/delay.ts'
import { formatCount, formatLatency, formatThroughput } from '../../common/text/figures.ts'
import { formatSize } from '../../common/units.ts'
import { renderFields } from './output.ts'
import { formatIoLine, formatView, type TopOrder, type TopView } from './stats.ts'

type Minute = Reply<'trend.minute'>
type Field = [string, string]

/** The most tasks, and the most events, that are listed. */
const listedMax = 10

/**
 * Formats a minute of the whole cluster: one table, the volumes that were slow, and what else
 * happened.
 */
export function formatMinute(minute: Minute, view: TopView, order: TopOrder): string {
  const { stats, verdicts } = minute
  const isEmpty =
    view === 'volume'
      ? stats.volumes.length === 0
      : view === 'project' && stats.projects.length === 0
  const slow = verdicts.filter(one => one.cause !== 'none' && one.cause !== 'unknown')
  return paragraphs([
    renderFields([timeField(minute), ['io', formatIoLine(stats)]]),
    isEmpty ? `no ${view} had I/O` : formatView(stats, view, order),
    slow.map(one => one.summary).join('\n'),
    renderFields(contextFields(minute)),
  ])
}

/**
 * Formats the verdict about one volume with its evidence. A `view` other than of volumes adds its
 * table.
 */
export function formatVerdict(minute: Minute, view: TopView, order: TopOrder): string {
  const { summary, next, delay, neighbours, nearby_ms } = minute.verdicts[0]!
  const [own] = minute.stats.volumes
  const nearby =
    nearby_ms === null ? [] : [`But it was slow at ${localTime(nearby_ms).slice(0, 16)}.`]
  const fields = [
    timeField(minute),
    ...listed('io', own ? [formatIoLine({ total: own, unreported: minute.stats.unreported })] : []),
    ...listed('worst 10 s', delay ? [formatDelay(delay)] : []),
    ...listed('waited for', delay ? [formatDelayCause(delay)] : []),
    ...listed(
      'neighbours',
      neighbours.map(({ name, iops, usual_iops, bytes_per_second }) => {
        const usual = usual_iops === null ? '' : ` (usually ${formatCount(usual_iops)})`
        return `${name}: ${formatCount(iops)} IOPS${usual}, ${formatThroughput(bytes_per_second)}`
      }),
    ),
    ...contextFields(minute),
  ]
  return paragraphs([
    [summary, ...nearby, ...(next === null ? [] : [`Next: ${next}`])].join('\n'),
    renderFields(fields),
    view === 'volume' ? '' : formatView(minute.stats, view, order),
  ])
}

function timeField({ time_ms, seconds }: Minute): Field {
  const zone = new Intl.DateTimeFormat('en', { timeZoneName: 'short' })
    .formatToParts(time_ms)
    .at(-1)!
  const part = seconds < 55 ? `, of which ${seconds} s are recorded` : ''
  return ['minute', `${localTime(time_ms).slice(0, 16)} ${zone.value}${part}`]
}

function contextFields({ slowest, tasks, events }: Minute): Field[] {
  const requests = slowest.map(
    ({ volume, op, length, total_us, waited_for }) =>
      `${formatLatency(total_us)} for a ${op} of ${formatSize(length)} on ${volume}, waiting for ${waited_for}`,
  )
  return [
    ...listed('slowest', requests),
    ...listed(
      'tasks',
      tasks.map(({ id, message }) => (message ? `${id}: ${message}` : id)),
    ),
    ...listed(
      'events',
      events.map(one => `${localTime(one.time_ms).slice(11)} ${one.severity}: ${one.message}`),
    ),
  ]
}

/** Returns one field for each line, of which only the first has the `key`. */
function listed(key: string, lines: readonly string[]): Field[] {
  const more =
    lines.length > listedMax ? [`and ${lines.length - listedMax} more, which --json has`] : []
  return [...lines.slice(0, listedMax), ...more].map((line, at) => [at === 0 ? key : '', line])
}

function paragraphs(texts: readonly string[]): string {
  return texts.filter(text => text !== '').join('\n\n')
}

/** Formats Unix ms as `2027-01-04 15:04:05`. */
function localTime(ms: number): string {
  const shifted = new Date(ms - 60_000 * new Date(ms).getTimezoneOffset())
  return shifted.toISOString().slice(0, 19).replace('T', ' ')
}
