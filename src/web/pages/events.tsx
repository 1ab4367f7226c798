// The cluster's event log, which grows as events arrive, and the history of requests.
import { useState } from 'preact/hooks'
import { EventList } from '../components/lists.tsx'
import { PageHeader, Pending, SearchField, usePaged } from '../components/ui.tsx'
import { slowRefreshMs, useQuery, useSession } from '../data/hooks.ts'

const filters = [
  { label: 'All', severities: ['info', 'warn', 'error'] },
  { label: 'Warnings', severities: ['warn', 'error'] },
  { label: 'Errors', severities: ['error'] },
]
const historyFilter = { label: 'History', severities: [] }

/** Shows the events of at least the selected severity that match the search, newest first. */
export function EventsPage() {
  const { events } = useSession()
  const [filter, setFilter] = useState(filters[0]!)
  const [search, setSearch] = useState('')
  const found = (events ?? [])
    .filter(event => filter.severities.includes(event.severity))
    .filter(event => `${event.code} ${event.message}`.toLowerCase().includes(search))
  const [shown, more] = usePaged(found.reverse())
  return (
    <>
      <PageHeader title="Events">
        <SearchField label="Search events" onInput={setSearch} />
        <div class="segments">
          {[...filters, historyFilter].map(one => (
            <button type="button" aria-pressed={one === filter} onClick={() => setFilter(one)}>
              {one.label}
            </button>
          ))}
        </div>
      </PageHeader>
      <div class="card event-log">
        {filter === historyFilter ? (
          <History search={search} />
        ) : (
          <>
            {events ? <EventList events={shown} /> : <p class="loading">Loading…</p>}
            {more}
          </>
        )}
      </div>
    </>
  )
}

/** Shows the latest requests that match the search, in the form of events. */
function History({ search }: { search: string }) {
  const query = useQuery('history.list', { query: { limit: 1_000 } }, slowRefreshMs)
  const all = (query.data ?? []).map(({ id, time, actor, operation, input, outcome, error }) => ({
    id,
    time_ms: Date.parse(time),
    severity: outcome === 'done' ? ('info' as const) : ('warn' as const),
    code: outcome,
    subject: actor,
    message: `${actor} ran ${operation} ${input}${error ? `; ${error}` : ''}`,
  }))
  const found = all.filter(one => `${one.code} ${one.message}`.toLowerCase().includes(search))
  const [shown, more] = usePaged(found.reverse())
  return (
    <>
      {query.data ? <EventList events={shown} /> : <Pending query={query} />}
      {more}
    </>
  )
}
