// The cluster's event log, which grows as events arrive, and the history of requests.
import { useEffect } from 'preact/hooks'
import type { Reply } from '../../../api/contract.ts'
import {
  type Column,
  Pager,
  pageLength,
  Table,
  useFirstRows,
  useOffset,
} from '../components/table.tsx'
import { PageHeader, SearchField, Segments, StateBadge, useMatch } from '../components/ui.tsx'
import { slowRefreshMs, useQuery, useSession } from '../data/hooks.ts'
import { setParameters, useParameter } from '../data/route.ts'
import { showTime } from '../data/text.ts'
import { EventList } from '../panels/lists.tsx'

const severities = ['info', 'warn', 'error']

/** Shows the events of at least the selected severity that match the search, newest first. */
export function EventsPage() {
  const session = useSession()
  const isMatch = useMatch()
  const offset = useOffset()
  const lowest = severities.indexOf(useParameter('severity')[0])
  // The status query reports an unreachable peer.
  useEffect(() => void session.readAllEvents().catch(() => undefined), [session])
  const found = (session.events ?? [])
    .filter(event => severities.indexOf(event.severity) >= lowest)
    .filter(event => isMatch(event.code, event.subject, event.message))
    .reverse()
  const options = Object.entries({ '': 'All', warn: 'Warnings', error: 'Errors' })
  return (
    <>
      <PageHeader title="Events">
        <SearchField label="Search events" />
        <Segments parameter="severity" label="Severity" options={options} />
      </PageHeader>
      <div class="card event-log">
        {session.events ? (
          <EventList events={found.slice(offset, offset + pageLength)} />
        ) : (
          <p class="loading">Loading…</p>
        )}
        <Pager total={found.length} />
      </div>
    </>
  )
}

const inputLengthMax = 300

const historyColumns: Column<Reply<'history.list'>[number]>[] = [
  {
    header: 'Request',
    cell: ({ operation, input, error, actor, time }) => (
      <>
        {operation}
        <div class="muted input" title={input}>
          {input.replace(
            /([{,])"(\w+)":/g,
            (_, before, key) => `${before === ',' ? ', ' : '{'}${key}: `,
          )}
        </div>
        {error && <div class="warn toned">{error}</div>}
        <div class="muted narrow">
          {actor}, {showTime(time)}
        </div>
      </>
    ),
  },
  { header: 'By', class: 'wide short', cell: row => row.actor },
  { header: 'Outcome', cell: row => <StateBadge state={row.outcome} /> },
  { header: 'Peer', class: 'wide short', cell: row => row.peer },
  { header: 'Time', class: 'wide short', cell: row => showTime(row.time) },
]

/** Shows who changed what, newest first. The parameter `before` selects older entries. */
export function HistoryPage() {
  const before = Number.parseInt(useParameter('before')[0], 10) || undefined
  const search = { ...useFirstRows(), before, input_length: inputLengthMax }
  const query = useQuery('history.list', { query: search }, slowRefreshMs)
  const oldest = query.data?.length === pageLength ? query.data[0]!.id : undefined
  const go = (id?: number) => setParameters({ before: String(id ?? '') })
  return (
    <>
      <PageHeader title="History">
        <SearchField label="Search the history" />
      </PageHeader>
      <div class="card">
        <Table
          query={query}
          columns={historyColumns}
          rows={query.data?.toReversed()}
          keyOf={row => String(row.id)}
          empty={{ icon: 'history', title: 'No request matches' }}
        />
        {(before || oldest) && (
          <div class="pager line">
            <button type="button" class="small end" disabled={!before} onClick={() => go()}>
              Newest
            </button>
            <button type="button" class="small" disabled={!oldest} onClick={() => go(oldest)}>
              Older
            </button>
          </div>
        )}
      </div>
    </>
  )
}
