// The mirrors with the remote clusters, and the page of one mirror.
import type { Reply } from '../../../api/contract.ts'
import { formatDuration, formatInterval } from '../../../common/duration.ts'
import { ActionButtons } from '../actions/dialog.tsx'
import { addRemote, createMirror, mirrorActions, removeRemote } from '../actions/mirrors.tsx'
import { JobState } from '../components/job.tsx'
import { type Column, FirstRowsNote, Table, useFirstRows } from '../components/table.tsx'
import {
  BackLink,
  Callout,
  Card,
  Facts,
  Message,
  PageHeader,
  Pending,
  SearchField,
  StateBadge,
} from '../components/ui.tsx'
import { foundData, slowRefreshMs, useQuery } from '../data/hooks.ts'
import { counted, orDash, show, showTiers, showTime, someOf } from '../data/text.ts'

type Mirror = Reply<'mirror.show'>

const mirrorColumns: Column<Mirror>[] = [
  { header: 'Name', cell: row => <a href={`#/mirrors/${row.name}`}>{row.name}</a> },
  { header: 'State', cell: row => <JobState job={row} /> },
  { header: 'Role', cell: row => row.role },
  { header: 'Other cluster', class: 'wide', cell: row => row.remote ?? row.partner },
  { header: 'Volumes', class: 'wide', cell: row => someOf(row.volumes) },
  { header: 'Every', class: 'number wide', cell: row => formatInterval(row.every_ms) },
  { header: 'Lag', class: 'number', cell: row => orDash(row.lag_ms, formatDuration) },
]

const remoteColumns: Column<Reply<'remote.add'>>[] = [
  { header: 'Name', cell: row => row.name },
  { header: 'Addresses', class: 'wide', cell: row => someOf(row.urls) },
  { header: 'Mirrors', class: 'number', cell: row => row.mirrors.length },
  {
    header: 'Actions',
    class: 'buttons',
    cell: ({ name }) => <ActionButtons subject={name} actions={[removeRemote(name)]} />,
  },
]

/** Lists the mirrors that match the search, the most urgent first, and the remotes. */
export function MirrorsPage() {
  const search = useFirstRows()
  const mirrors = useQuery('mirror.list', { query: search })
  const remotes = useQuery('remote.list', {}, slowRefreshMs)
  const names = remotes.data?.map(remote => remote.name) ?? []
  const hint = 'A mirror keeps a recent copy of volumes in a remote cluster.'
  return (
    <>
      <PageHeader title="Mirrors">
        <SearchField label="Search mirrors" />
        <ActionButtons actions={[names.length > 0 && createMirror(names), addRemote()]} isPrimary />
      </PageHeader>
      <div class="card">
        <Table
          query={mirrors}
          columns={mirrorColumns}
          rows={mirrors.data}
          keyOf={row => row.name}
          empty={{
            icon: 'mirrors',
            title: search.match ? 'No mirror matches' : 'There are no mirrors',
            hint,
          }}
        />
        <FirstRowsNote rows={mirrors.data} />
      </div>
      <Card title="Remotes">
        <Table
          query={remotes}
          columns={remoteColumns}
          rows={remotes.data}
          keyOf={row => row.name}
          empty={{ icon: 'topology', title: 'There is no remote cluster yet' }}
        />
      </Card>
    </>
  )
}

/** Shows the mirror `name`. */
export function MirrorPage({ name }: { name: string }) {
  const query = useQuery('mirror.show', { params: { name } })
  const mirror = foundData(query)
  return (
    <>
      <BackLink page="mirrors" label="Mirrors" />
      <PageHeader title={name} beside={mirror && <StateBadge state={mirror.state} />}>
        {mirror && <ActionButtons actions={mirrorActions(mirror)} />}
      </PageHeader>
      {mirror?.error && (
        <Callout tone="error">
          <strong>
            <Message text={mirror.error.message} />
          </strong>
          <p>
            <Message text={mirror.error.next ?? 'the mirror keeps retrying'} />
          </p>
        </Callout>
      )}
      {mirror ? <Properties mirror={mirror} /> : <Pending query={query} />}
    </>
  )
}

function Properties({ mirror }: { mirror: Mirror }) {
  const { progress } = mirror
  const facts = {
    Role: mirror.role,
    'Other cluster': mirror.partner,
    Remote: orDash(mirror.remote),
    Every: formatInterval(mirror.every_ms),
    'Last recovery point': orDash(mirror.last_point?.taken_at, showTime),
    Lag: orDash(mirror.lag_ms, formatDuration),
    Transfer: orDash(progress, ({ done, total }) => `${show.size(done)} of ${show.size(total)}`),
    'Runs on': orDash(mirror.peer),
    'Rate limit': orDash(mirror.limit, show.throughput),
    'Keeps received points': showTiers(mirror.keep),
  }
  return (
    <Card title="Properties">
      <Facts facts={facts}>
        <div class="whole">
          <dt>{counted(mirror.volumes.length, 'volume')}</dt>
          <dd class="tags">
            {mirror.volumes.map(volume => (
              <a href={`#/volumes/${volume}`}>{volume}</a>
            ))}
          </dd>
        </div>
      </Facts>
    </Card>
  )
}
