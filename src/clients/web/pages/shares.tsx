// The list of NFS and SMB shares, and the page of one share.
import type { Reply } from '../../../api/contract.ts'
import { ActionButtons } from '../actions/dialog.tsx'
import { toggleService } from '../actions/services.ts'
import * as actions from '../actions/shares.ts'
import { resizeVolume } from '../actions/volumes.tsx'
import { PeerLinks } from '../components/peer-links.tsx'
import { type Column, PagedTable, Table } from '../components/table.tsx'
import {
  BackLink,
  Card,
  Facts,
  Message,
  PageHeader,
  Pending,
  SearchField,
  StateBadge,
  useMatch,
} from '../components/ui.tsx'
import type { Action } from '../data/action.ts'
import { useChoices } from '../data/choices.ts'
import { foundData, slowRefreshMs, useQuery } from '../data/hooks.ts'
import { orDash, show, showTime } from '../data/text.ts'
import { ClientCommands, ServicePeers, serviceFacts } from '../panels/service.tsx'

type Share = Reply<'share.show'>

const columns: Column<Share>[] = [
  { header: 'Name', cell: row => <a href={`#/shares/${row.volume}`}>{row.volume}</a> },
  { header: 'State', cell: row => <StateBadge state={row.state} /> },
  { header: 'Protocol', cell: row => row.protocol.toUpperCase() },
  { header: 'Address', class: 'wide below', cell: row => <code>{row.uri}</code> },
  {
    header: 'Served by',
    class: 'wide',
    cell: row => (row.serving_peer ? <PeerLinks names={row.serving_peer} /> : orDash(null)),
  },
  { header: 'Size', class: 'number', cell: row => show.size(row.size) },
]

/** Lists the shares that match the search. */
export function SharesPage() {
  const query = useQuery('share.list')
  const matches = useMatch()
  const empty = query.data?.length
    ? { title: 'No share matches' }
    : { title: 'There are no shares', hint: 'A share serves files over NFS or SMB.' }
  return (
    <>
      <PageHeader title="Shares">
        <SearchField label="Search shares" />
        <ActionButtons actions={[actions.createShare(useChoices())]} isPrimary />
      </PageHeader>
      <div class="card">
        <PagedTable
          {...{ query, columns }}
          rows={query.data?.filter(one => matches(one.uri, one.state, one.serving_peer))}
          keyOf={row => row.volume}
          empty={{ icon: 'shares', ...empty }}
        />
      </div>
    </>
  )
}

/** Shows the share `name`. */
export function SharePage({ name }: { name: string }) {
  // Only the list is refreshed often, because the clients must be obtained from the serving peer.
  const query = useQuery('share.show', { params: { name } }, slowRefreshMs)
  const listed = useQuery('share.list').data?.find(one => one.volume === name)
  const volume = useQuery('volume.show', { params: { name } }, slowRefreshMs).data
  const found = foundData(query)
  const share = found && { ...found, ...listed, sessions: found.sessions }
  return (
    <>
      <BackLink page="shares" label="Shares" />
      <PageHeader title={name} beside={share && <StateBadge state={share.state} />}>
        {share && (
          <ActionButtons
            actions={[
              volume && resizeVolume(volume),
              toggleService(share),
              actions.deleteShare(name),
            ]}
          />
        )}
      </PageHeader>
      {share ? (
        <>
          <Properties share={share} used={volume?.used} />
          <ServicePeers service={share} />
          <Networks share={share} />
          {share.protocol === 'smb' && <Users share={share} />}
          <Maintenance share={share} />
        </>
      ) : (
        <Pending query={query} />
      )}
    </>
  )
}

function Properties({ share, used }: { share: Share; used: number | null | undefined }) {
  const isNfs = share.protocol === 'nfs'
  const [host, path] = share.uri.split('/').slice(2)
  const facts = {
    ...serviceFacts(share),
    'Used in the pool': orDash(used, show.size),
    Address: share.address,
    'Root squash': isNfs && (share.root_squash ? 'Yes' : 'No'),
    'Source ports': isNfs && (share.privileged_ports ? 'Privileged' : 'Any'),
    'Traffic encryption': !isNfs && (share.require_encryption ? 'Required' : 'Optional'),
  }
  const edit = [isNfs && actions.editNfsOptions(share)]
  return (
    <Card
      title={`${share.protocol.toUpperCase()} share`}
      aside={<ActionButtons subject={share.volume} actions={edit} />}
    >
      <Facts facts={facts}>
        <ClientCommands
          term={isNfs ? 'On a client' : 'On Windows'}
          text={isNfs ? `mount -t nfs4 ${host}:/${path} DIR` : `\\\\${host}\\${path}`}
        />
      </Facts>
    </Card>
  )
}

interface Grant {
  name: string
  read_only: boolean
}

function grantColumns(header: string, remove: (name: string) => Action): Column<Grant>[] {
  return [
    { header, cell: row => row.name },
    { header: 'Access', cell: row => (row.read_only ? 'Read-only' : 'Read and write') },
    {
      header: 'Actions',
      class: 'buttons',
      cell: ({ name }) => <ActionButtons subject={name} actions={[remove(name)]} />,
    },
  ]
}

function Networks({ share }: { share: Share }) {
  const rows = [
    ...share.networks.map(name => ({ name, read_only: false })),
    ...share.read_only_networks.map(name => ({ name, read_only: true })),
  ]
  const allow = [actions.allowNetworks(share)]
  return (
    <Card
      title="Networks"
      aside={<ActionButtons subject={`for ${share.volume}`} actions={allow} />}
    >
      <Table
        columns={grantColumns('Network', name => actions.removeNetwork(share.volume, name))}
        rows={rows}
        keyOf={row => row.name}
        empty={{ icon: 'topology', title: 'No client has access' }}
      />
    </Card>
  )
}

function Users({ share: { volume, users } }: { share: Share }) {
  const add = <ActionButtons subject={`of ${volume}`} actions={[actions.setUser(volume)]} />
  return (
    <Card title="Users" aside={add}>
      <Table
        columns={grantColumns('User', name => actions.removeUser(volume, name))}
        rows={users}
        keyOf={row => row.name}
        empty={{ icon: 'tokens', title: 'There is no user yet' }}
      />
    </Card>
  )
}

function Maintenance({ share }: { share: Share }) {
  const { volume, state, task } = share
  const offered = [
    state !== 'disabled' && actions.checkShare(volume),
    state === 'serving' && actions.trimShare(volume),
  ]
  return (
    <Card title="File system" aside={<ActionButtons subject={volume} actions={offered} />}>
      <Facts facts={{ Running: task !== null && <StateBadge state={task.kind} /> }}>
        <Outcome term="Last check" outcome={share.last_check} />
        <Outcome term="Last trim" outcome={share.last_trim} />
      </Facts>
    </Card>
  )
}

function Outcome({ term, outcome }: { term: string; outcome: Share['last_check'] }) {
  return (
    <div class="whole">
      <dt>{term}</dt>
      <dd>
        {outcome ? (
          <>
            <StateBadge state={outcome.result} /> {showTime(outcome.ended_at)} on {outcome.peer}
            <div class="muted">
              <Message text={outcome.message} />
            </div>
          </>
        ) : (
          'Never'
        )}
      </dd>
    </div>
  )
}
