// Explains one recorded minute below the charts: which volumes were slow, why, and what else happened. The
// minute is the parameter `at` of the URL.
import { useEffect, useRef } from 'preact/hooks'
import type { Reply } from '../../../api/contract.ts'
import { formatDelay, formatDelayCause } from '../../../common/text/delay.ts'
import { Icon } from '../components/icon.tsx'
import { type Column, Table } from '../components/table.tsx'
import { Callout, Card, Message, Pending } from '../components/ui.tsx'
import { foundData, useQuery } from '../data/hooks.ts'
import { setParameters } from '../data/route.ts'
import { orDash, show, showTime } from '../data/text.ts'
import { EventList } from './lists.tsx'

type Minute = Reply<'trend.minute'>
type Verdict = Minute['verdicts'][number]
type Row = Minute['stats']['volumes'][number]

/** What the charts of a page show: one volume, peer or disk, or else the cluster. */
export interface Focus {
  volume?: string
  peer?: string
  disk?: number
}

const minuteMs = 60_000
const rowsShown = 5
const verdictsShown = 3

/** Selects the minute that contains the Unix time `timeMs`. */
export function selectMinute(timeMs: number): void {
  setParameters({ at: String(timeMs - (timeMs % minuteMs)) })
}

/** Shows the minute that begins at `atMs`. It needs a new `key` for each. */
export function MinuteCard({ atMs, focus }: { atMs: number; focus: Focus }) {
  const query = useQuery('trend.minute', { query: { at_ms: atMs, ...focus } }, minuteMs)
  const minute = foundData(query)
  const host = useRef<HTMLDivElement>(null)
  // On a phone, the card is far below the chart that was tapped.
  useEffect(() => {
    host.current!.scrollIntoView({ block: 'nearest' })
  }, [minute === undefined])
  return (
    <div class="minute" ref={host}>
      <Card
        title={`At ${showTime(minute?.time_ms ?? atMs).slice(0, 16)}`}
        aside={<Steps atMs={atMs} />}
      >
        {minute ? (
          <Details minute={minute} isOneVolume={focus.volume !== undefined} />
        ) : (
          <Pending query={query} />
        )}
      </Card>
    </div>
  )
}

function Steps({ atMs }: { atMs: number }) {
  return (
    <span class="buttons">
      <button
        type="button"
        aria-label="Previous minute"
        onClick={() => selectMinute(atMs - minuteMs)}
      >
        ←
      </button>
      <button type="button" aria-label="Next minute" onClick={() => selectMinute(atMs + minuteMs)}>
        →
      </button>
      <button type="button" aria-label="Close the minute" onClick={() => setParameters({ at: '' })}>
        <Icon name="close" />
      </button>
    </span>
  )
}

function Details({ minute, isOneVolume }: { minute: Minute; isOneVolume: boolean }) {
  const { verdicts, stats, seconds, slowest, tasks, events } = minute
  const slow = verdicts.filter(one => one.cause !== 'none' && one.cause !== 'unknown')
  const shown = isOneVolume ? verdicts : slow.slice(0, verdictsShown)
  const peakOf = (row: Row) => Math.max(row.read.p99_us ?? 0, row.write.p99_us ?? 0)
  const rows = stats.volumes.toSorted((a, b) => peakOf(b) - peakOf(a)).slice(0, rowsShown)
  const neighbours = isOneVolume ? verdicts[0]!.neighbours : []
  return (
    <>
      <div class="verdicts">
        {shown.map(verdict => (
          <VerdictNote verdict={verdict} />
        ))}
        {shown.length === 0 && <Calm verdicts={verdicts} />}
        {seconds < 55 && <p class="muted">Only {seconds} s of this minute are recorded.</p>}
        {stats.unreported.length > 0 && (
          <p class="muted">Figures are missing from {stats.unreported.join(', ')}.</p>
        )}
      </div>
      {rows.length > 0 && (
        <Table
          columns={columnsAt(minute.time_ms)}
          rows={rows}
          keyOf={row => row.name}
          empty={{ icon: 'volumes', title: 'No I/O' }}
        />
      )}
      <Lines
        title="In its slowest 10 s"
        lines={isOneVolume && rows[0]?.delay ? [formatDelay(rows[0].delay)] : []}
      />
      <Lines
        title="Neighbours on its disks"
        lines={neighbours.map(({ name, iops, usual_iops, bytes_per_second }) => {
          const usual = usual_iops === null ? '' : ` (usually ${show.count(usual_iops)})`
          return `${name}: ${show.count(iops)} IOPS${usual}, ${show.throughput(bytes_per_second)}`
        })}
      />
      <Lines
        title="Slowest requests"
        lines={slowest.map(
          ({ volume, op, length, total_us, waited_for }) =>
            `${show.latency(total_us)} for a ${op} of ${show.size(length)} on ${volume}, waiting for ${waited_for}`,
        )}
      />
      <Lines
        title="Tasks"
        lines={tasks.map(({ id, message }) => (message ? `${id}: ${message}` : id))}
      />
      {events.length > 0 && <EventList events={events} />}
    </>
  )
}

function VerdictNote({ verdict: { cause, summary, next, nearby_ms } }: { verdict: Verdict }) {
  return (
    <Callout tone={cause === 'none' ? 'ok' : cause === 'unknown' ? 'info' : 'warn'}>
      <strong>{summary}</strong>
      {next && (
        <p>
          <Message text={next} />
        </p>
      )}
      {nearby_ms !== null && (
        <p>
          <button type="button" onClick={() => selectMinute(nearby_ms)}>
            It was slow at {showTime(nearby_ms).slice(11, 16)}
          </button>
        </p>
      )}
    </Callout>
  )
}

/** Takes the place of the verdicts if none of them names a cause. */
function Calm({ verdicts }: { verdicts: Verdict[] }) {
  const unknown = verdicts.find(one => one.cause === 'unknown')
  if (unknown) return <VerdictNote verdict={unknown} />
  const text =
    verdicts.length === 0
      ? 'No volume has waited here in this minute.'
      : 'The volumes with the highest latency were no slower than usual.'
  return <Callout tone="ok">{text}</Callout>
}

function Lines({ title, lines }: { title: string; lines: string[] }) {
  if (lines.length === 0) return null
  return (
    <div class="caption">
      <h3 class="muted">{title}</h3>
      {lines.map(line => (
        <p>{line}</p>
      ))}
    </div>
  )
}

function columnsAt(timeMs: number): Column<Row>[] {
  return [
    {
      header: 'Volume',
      // The name of a deleted volume ends in its ID.
      cell: ({ name }) =>
        name.includes('~') ? name : <a href={`#/volumes/${name}?at=${timeMs}`}>{name}</a>,
    },
    { header: 'Peer', class: 'wide', cell: row => row.peer },
    { header: 'IOPS', class: 'number', cell: row => show.count(row.read.iops + row.write.iops) },
    {
      header: 'Throughput',
      class: 'number wide',
      cell: row => show.throughput(row.read.bytes_per_second + row.write.bytes_per_second),
    },
    {
      header: 'Read p99',
      class: 'number wide',
      cell: row => orDash(row.read.p99_us, show.latency),
    },
    { header: 'Write p99', class: 'number', cell: row => orDash(row.write.p99_us, show.latency) },
    { header: 'Waited for', cell: row => orDash(row.delay, formatDelayCause) },
  ]
}
