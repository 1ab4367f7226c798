// The cards for iSCSI: the hosts and the portals of the cluster, and the target of one volume.
import type { Reply } from '../../../api/contract.ts'
import { ActionButtons } from '../actions/dialog.tsx'
import * as actions from '../actions/iscsi.ts'
import { PeerLinks } from '../components/peer-links.tsx'
import { type Column, PagedTable, Table } from '../components/table.tsx'
import { Card, Facts, StateBadge, useMatch } from '../components/ui.tsx'
import { slowRefreshMs, useQuery, useStatus } from '../data/hooks.ts'
import { orDash, sentence, someOf } from '../data/text.ts'

const chapText = { none: 'No', one_way: 'Yes', mutual: 'Mutual' }

const hostColumns: Column<Reply<'host.show'>>[] = [
  { header: 'Host', cell: row => row.name },
  { header: 'Initiators', class: 'wide', cell: row => someOf(row.initiators) },
  { header: 'Networks', class: 'wide', cell: row => someOf(row.networks) || 'any' },
  { header: 'CHAP', cell: row => chapText[row.chap] },
  { header: 'Volumes', cell: row => orDash(someOf(row.volumes)) },
  {
    header: 'Actions',
    class: 'buttons',
    cell: ({ name, volumes }) => (
      <ActionButtons subject={name} actions={[volumes.length === 0 && actions.deleteHost(name)]} />
    ),
  },
]

/** Lists the hosts that match the page's search. */
export function Hosts() {
  const query = useQuery('host.list', {}, slowRefreshMs)
  const matches = useMatch()
  const add = <ActionButtons subject="for iSCSI" actions={[actions.createHost()]} />
  return (
    <Card title="iSCSI hosts" aside={add}>
      <PagedTable
        query={query}
        columns={hostColumns}
        rows={query.data?.filter(one => matches(one.name, ...one.initiators, ...one.volumes))}
        keyOf={row => row.name}
        empty={{
          icon: 'exports',
          title: query.data?.length ? 'No host matches' : 'There is no host yet',
        }}
      />
    </Card>
  )
}

const portalColumns: Column<Reply<'portal.set'>>[] = [
  { header: 'Peer', cell: row => <PeerLinks names={row.peer} /> },
  { header: 'Address', cell: row => <code>{row.address}</code> },
  {
    header: 'State',
    cell: ({ state, error }) => (
      <>
        <StateBadge state={state} />
        {error && <div class="muted">{sentence(error)}</div>}
      </>
    ),
  },
]

/** Lists the addresses at which the peers accept initiators. */
export function Portals() {
  const query = useQuery('portal.list', {}, slowRefreshMs)
  const set = <ActionButtons subject="for iSCSI" actions={[actions.setPortal(useStatus())]} />
  return (
    <Card title="iSCSI portals" aside={set}>
      <Table
        query={query}
        columns={portalColumns}
        rows={query.data?.toSorted((a, b) => a.peer.localeCompare(b.peer))}
        keyOf={row => row.peer}
        empty={{ icon: 'topology', title: 'No peer accepts iSCSI initiators' }}
      />
    </Card>
  )
}

const pathColumns: Column<Reply<'iscsi.show'>['paths'][number]>[] = [
  { header: 'Gateway', cell: row => <PeerLinks names={row.peer} /> },
  { header: 'Portal', class: 'wide', cell: row => <code>{row.portal}</code> },
  { header: 'State', cell: row => <StateBadge state={row.state} /> },
  {
    header: 'Sessions',
    cell: row => orDash(someOf(row.sessions.map(one => one.host ?? one.initiator))),
  },
]

/** Shows the target of a volume that is exported over iSCSI, with its hosts and paths. */
export function Target({ volume }: { volume: string }) {
  const query = useQuery('iscsi.show', { params: { name: volume } }, slowRefreshMs)
  const target = query.data
  const offered = [actions.grantAccess(volume), target && actions.revokeAccess(target)]
  const hosts = target?.hosts.map(one => (one.read_only ? `${one.name} (read-only)` : one.name))
  return (
    <Card title="iSCSI" aside={<ActionButtons subject={`of ${volume}`} actions={offered} />}>
      {target && (
        <Facts facts={{ Hosts: someOf(hosts!) || 'none' }}>
          <div class="whole">
            <dt>Target</dt>
            <dd>
              <code>{target.target}</code>
            </dd>
          </div>
        </Facts>
      )}
      <Table
        query={query}
        columns={pathColumns}
        rows={target?.paths}
        keyOf={row => row.peer}
        empty={{ icon: 'exports', title: 'The export has no gateway' }}
      />
    </Card>
  )
}
