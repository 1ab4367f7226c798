// The exports of all peers, with the addresses for their clients, and the iSCSI hosts and portals.

import type { Reply } from '../../../api/contract.ts'
import { ActionButtons } from '../actions/dialog.tsx'
import { deleteExport, exportVolume } from '../actions/volumes.tsx'
import { PeerLinks } from '../components/peer-links.tsx'
import { type Column, FirstRowsNote, Table, useFirstRows } from '../components/table.tsx'
import { PageHeader, SearchField } from '../components/ui.tsx'
import { useChoices } from '../data/choices.ts'
import { useQuery, useSession } from '../data/hooks.ts'
import { Hosts, Portals } from '../panels/iscsi.tsx'

const columnsFor = (isScoped: boolean): Column<Reply<'export.create'>>[] => [
  {
    header: 'Volume',
    cell: row => <a href={`#/volumes/${row.volume.split('@')[0]}`}>{row.volume}</a>,
  },
  { header: 'Peer', cell: row => <PeerLinks names={row.peer} /> },
  {
    header: 'Kind',
    cell: ({ kind, volume }) =>
      kind === 'nvme' && !isScoped ? <a href={`#/exports/${volume}`}>{kind}</a> : kind,
  },
  { header: 'Address', class: 'wide below', cell: row => <code>{row.uri}</code> },
  {
    header: 'Actions',
    class: 'buttons',
    cell: row => (
      <ActionButtons
        subject={`${row.volume} on ${row.peer}`}
        actions={[deleteExport(row, isScoped)]}
      />
    ),
  },
]

/** Lists the exports that match the search, by volume or peer. */
export function ExportsPage() {
  const { isScoped } = useSession()
  const columns = columnsFor(isScoped)
  const search = useFirstRows()
  const query = useQuery('export.list', { query: search })
  return (
    <>
      <PageHeader title="Exports">
        <SearchField label="Search exports" />
        <ActionButtons actions={[exportVolume(null, useChoices())]} isPrimary />
      </PageHeader>
      <div class="card">
        <Table
          {...{ query, columns }}
          rows={query.data}
          keyOf={row => String(row.id)}
          empty={{
            icon: 'exports',
            title: search.match ? 'No export matches' : 'No volume is exported',
          }}
        />
        <FirstRowsNote rows={query.data} />
      </div>
      <Hosts />
      {!isScoped && <Portals />}
    </>
  )
}
