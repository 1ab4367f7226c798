// The cluster's event log, which grows as events arrive.
import { useState } from 'preact/hooks'
import { EventList } from '../components/lists.tsx'
import { PageHeader, SearchField, usePaged } from '../components/ui.tsx'
import { useSession } from '../data/hooks.ts'

const filters = [
  { label: 'All', severities: ['info', 'warn', 'error'] },
  { label: 'Warnings', severities: ['warn', 'error'] },
  { label: 'Errors', severities: ['error'] },
]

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
          {filters.map(one => (
            <button type="button" aria-pressed={one === filter} onClick={() => setFilter(one)}>
              {one.label}
            </button>
          ))}
        </div>
      </PageHeader>
      <div class="card event-log">
        {events ? <EventList events={shown} /> : <p class="loading">Loading…</p>}
        {more}
      </div>
    </>
  )
}
