// The tokens of the remote API.
import type { Reply } from '../../../api/contract.ts'
import { parseSignInTokenName } from '../../../common/sign-in.ts'
import { createToken, renewToken, revokeToken } from '../actions/cluster.tsx'
import { ActionButtons } from '../actions/dialog.tsx'
import { type Column, PagedTable } from '../components/table.tsx'
import { Card, PageHeader, StateBadge } from '../components/ui.tsx'
import { slowRefreshMs, useQuery, useSession } from '../data/hooks.ts'
import { showTime } from '../data/text.ts'

/** Lists the tokens, and shows the certificate that their holders must trust. */
export function TokensPage() {
  const { user } = useSession()
  const query = useQuery('token.list', {}, slowRefreshMs)
  const ca = useQuery('remote.show', {}, slowRefreshMs).data?.ca
  const columns: Column<Reply<'token.list'>[number]>[] = [
    { header: 'Name', cell: row => row.name },
    { header: 'Role', cell: row => row.role },
    {
      header: 'Volumes',
      class: 'wide',
      cell: row => (row.prefix === null ? 'all' : `${row.prefix}*`),
    },
    { header: 'Parent', class: 'wide', cell: row => row.parent ?? '' },
    { header: 'State', cell: row => <StateBadge state={row.state} /> },
    { header: 'Created', class: 'wide short', cell: row => showTime(row.created_at) },
    { header: 'Expires', class: 'wide short', cell: row => showTime(row.expires_at) },
    {
      header: 'Actions',
      class: 'buttons',
      cell: ({ name }) => (
        <ActionButtons
          subject={name}
          actions={[
            !parseSignInTokenName(name) && renewToken(name),
            revokeToken(name, name === user.name),
          ]}
        />
      ),
    },
  ]
  return (
    <>
      <PageHeader title="Tokens">
        <ActionButtons actions={[createToken(!!parseSignInTokenName(user.name))]} isPrimary />
      </PageHeader>
      <div class="card">
        <PagedTable
          {...{ query, columns }}
          rows={query.data}
          keyOf={row => row.name}
          empty={{ icon: 'tokens', title: 'There are no tokens' }}
        />
      </div>
      {ca && (
        <Card
          title="CA certificate"
          aside={
            <span class="muted">Clients and remote clusters need it to trust this cluster</span>
          }
        >
          <code class="certificate">{ca}</code>
        </Card>
      )}
    </>
  )
}
