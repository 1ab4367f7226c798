// The policies with their rules and their space.
import type { Reply } from '../../../api/contract.ts'
import { formatLimits } from '../../../common/io-limits.ts'
import { ActionButtons } from '../actions/dialog.tsx'
import { createPolicy, deletePolicy, editPolicy } from '../actions/policies.tsx'
import { configurePolicy } from '../actions/settings.ts'
import { type Column, Table } from '../components/table.tsx'
import { PageHeader, StateBadge } from '../components/ui.tsx'
import { slowRefreshMs, useQuery } from '../data/hooks.ts'
import { orDash, show, showUsed } from '../data/text.ts'

type Row = Reply<'policy.list'>[number] & { space?: Reply<'capacity.show'>['policies'][number] }

const columns: Column<Row>[] = [
  {
    header: 'Name',
    cell: row => (
      <>
        {row.name}
        <div class="muted">{row.redundancy}</div>
        <div class="muted">{formatLimits(row.limits)}</div>
      </>
    ),
  },
  { header: 'State', cell: row => <StateBadge state={row.state} /> },
  { header: 'Writes need', class: 'wide', cell: row => `${row.min_in_sync} of ${row.width}` },
  { header: 'Failure domain', class: 'wide', cell: row => row.failure_domain },
  { header: 'Disks', class: 'wide', cell: row => [row.class ?? 'any', ...row.labels].join(', ') },
  { header: 'Volumes', class: 'number wide', cell: row => row.volumes.toLocaleString('en') },
  { header: 'Used', class: 'number wide', cell: row => showUsed(row.space) },
  { header: 'Available', class: 'number', cell: row => orDash(row.space?.available, show.size) },
  {
    header: 'Actions',
    class: 'buttons',
    cell: row => (
      <ActionButtons
        subject={row.name}
        actions={[editPolicy(row), configurePolicy(row), row.volumes === 0 && deletePolicy(row)]}
      />
    ),
  },
]

/** Lists the policies. */
export function PoliciesPage() {
  const query = useQuery('policy.list', {}, slowRefreshMs)
  const spaces = useQuery('capacity.show', {}, slowRefreshMs).data?.policies
  const rows = query.data?.map(one => ({
    ...one,
    space: spaces?.find(({ name }) => name === one.name),
  }))
  return (
    <>
      <PageHeader title="Policies">
        <ActionButtons actions={[createPolicy()]} isPrimary />
      </PageHeader>
      <div class="card">
        <Table
          {...{ query, columns, rows }}
          keyOf={row => row.name}
          empty={{ icon: 'policies', title: 'There is no policy yet' }}
        />
      </div>
    </>
  )
}
