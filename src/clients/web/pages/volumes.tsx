// The list of volumes and the recycle bin. The daemon filters, sorts and pages both, so their cost does
// not grow with the number of volumes.

import { useState } from 'preact/hooks'
import type { Contract, Reply } from '../../../api/contract.ts'
import { formatFill } from '../../../common/fill.ts'
import { resetClones } from '../actions/branches.tsx'
import { ActionButtons } from '../actions/dialog.tsx'
import { uploadImage } from '../actions/images.tsx'
import { takeSnapshots } from '../actions/snapshots.tsx'
import {
  createVolume,
  deleteVolumes,
  protectVolumes,
  purgeVolumes,
  restoreVolumes,
  scrubVolumes,
} from '../actions/volumes.tsx'
import { type Column, Pager, pageLength, Table, useOffset, useSort } from '../components/table.tsx'
import { PageHeader, SearchField, StateBadge } from '../components/ui.tsx'
import type { Action } from '../data/action.ts'
import { useChoices } from '../data/choices.ts'
import { type Query, useQuery, useSession } from '../data/hooks.ts'
import { useParameter } from '../data/route.ts'
import { counted, orDash, show, showTime, showUsed, someOf } from '../data/text.ts'

type Found = Reply<'volume.search'>
type Row = Found['volumes'][number]
type Search = Contract['volume.search']['query']

/** Shows a volume's name, as a link unless it has been deleted. */
export function VolumeLink({ name, state }: Pick<Row, 'name' | 'state'>) {
  const isDeleted = ['deleted', 'deleting', 'retained'].includes(state)
  return isDeleted ? name : <a href={`#/volumes/${name}`}>{name}</a>
}

const sizeColumns: Column<Row>[] = [
  { header: 'Size', class: 'number wide', sort: 'size', cell: row => show.size(row.size) },
  { header: 'Used', class: 'number', sort: 'used', cell: showUsed },
  { header: 'Fill', class: 'number wide', cell: row => orDash(row.fill, formatFill) },
]

const volumeColumns: Column<Row>[] = [
  {
    header: 'Name',
    sort: 'name',
    cell: row => (
      <>
        <VolumeLink {...row} /> {row.protected && <span class="tag neutral wide">protected</span>}
      </>
    ),
  },
  { header: 'State', sort: 'state', cell: row => <StateBadge state={row.state} /> },
  { header: 'Policy', class: 'wide short', cell: row => row.policy },
  { header: 'In use on', class: 'wide', cell: row => orDash(someOf(row.peers)) },
  ...sizeColumns,
  { header: 'IOPS', class: 'number wide', sort: 'iops', cell: row => orDash(row.iops, show.count) },
  {
    header: 'Throughput',
    class: 'number wide',
    sort: 'throughput',
    cell: row => orDash(row.throughput, show.throughput),
  },
  {
    header: 'Latency p99',
    class: 'number',
    sort: 'p99_us',
    cell: row => orDash(row.p99_us, show.latency),
  },
]

const binColumns: Column<Row>[] = [
  { header: 'Name', sort: 'name', cell: row => row.name },
  ...sizeColumns,
  {
    header: 'Deleted',
    class: 'wide below short',
    sort: 'deleted',
    cell: row => orDash(row.deleted_ms, showTime),
  },
  { header: 'Expires', class: 'wide short', cell: row => orDash(row.expires_ms, showTime) },
  {
    header: 'Actions',
    class: 'buttons',
    cell: ({ name }) => (
      <ActionButtons subject={name} actions={[restoreVolumes([name]), purgeVolumes([name])]} />
    ),
  },
]

/** Runs the search that the URL describes. `fixed` supplies the rest, and the default order. */
function useSearch(columns: Column<Row>[], fixed: Search): Query<Found> {
  const order = useSort()
  const isValid = columns.some(column => column.sort === order.sort)
  const page = { match: useParameter('match')[0], offset: useOffset(), limit: pageLength }
  return useQuery('volume.search', {
    query: { ...fixed, ...page, ...(isValid && (order as Search)) },
  })
}

/** Lists the volumes that match the search, by name, label, policy, state, parent or peer. */
export function VolumesPage() {
  const [parent] = useParameter('parent')
  const choices = useChoices()
  const query = useSearch(volumeColumns, { parent: parent || undefined })
  return (
    <>
      <PageHeader
        title={parent ? `Clones of ${parent}` : 'Volumes'}
        beside={<Count found={query.data} />}
      >
        <SearchField label="Search volumes" />
        <ActionButtons actions={[createVolume(choices), uploadImage(choices)]} isPrimary />
      </PageHeader>
      <VolumeTable
        query={query}
        columns={volumeColumns}
        emptyTitle="There are no volumes yet"
        actions={(names, rows) => [
          takeSnapshots(names),
          scrubVolumes(names),
          protectVolumes(rows, true),
          resetClones(names),
          deleteVolumes(rows),
        ]}
      />
    </>
  )
}

/** Lists the deleted volumes that can still be restored, newest first. */
export function RecycleBinPage() {
  const query = useSearch(binColumns, { deleted: true, sort: 'deleted', descending: true })
  return (
    <>
      <PageHeader title="Recycle bin" beside={<Count found={query.data} />}>
        <SearchField label="Search deleted volumes" />
      </PageHeader>
      <VolumeTable
        query={query}
        columns={binColumns}
        emptyTitle="The recycle bin is empty"
        actions={names => [restoreVolumes(names), purgeVolumes(names)]}
      />
    </>
  )
}

function Count({ found }: { found: Found | undefined }) {
  const isIncomplete = useSort().sort === 'used' && !!found?.unmeasured
  return (
    <span class="muted" aria-live="polite">
      {found && counted(found.matches, 'volume')}
      {isIncomplete && `, ${found.unmeasured} not measured yet`}
    </span>
  )
}

function VolumeTable(props: {
  query: Query<Found>
  columns: Column<Row>[]
  emptyTitle: string
  actions: (names: string[], rows: Row[]) => Action[]
}) {
  const { query, columns } = props
  const selection = useState<ReadonlySet<string>>(new Set())
  const [match] = useParameter('match')
  const rows = query.data?.volumes
  // An action applies only to the rows that the operator can see.
  const selected = (rows ?? []).filter(row => selection[0].has(String(row.id)))
  const names = selected.map(row => row.name)
  return (
    <>
      <div class="card">
        <Table
          {...{ query, columns, rows }}
          keyOf={row => String(row.id)}
          nameOf={row => row.name}
          empty={{ icon: 'volumes', title: match ? 'No volume matches' : props.emptyTitle }}
          selection={useSession().may('operator') ? selection : undefined}
        />
        <Pager total={query.data?.matches ?? 0} />
      </div>
      {names.length > 0 && (
        <section class="card selection line" aria-label="Selection">
          <strong>{counted(names.length, 'volume')} selected</strong>
          <ActionButtons actions={props.actions(names, selected)} />
        </section>
      )}
    </>
  )
}
