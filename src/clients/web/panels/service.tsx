// The parts that the pages of the floating services have in common.
import { ActionButtons } from '../actions/dialog.tsx'
import {
  addServicePeer,
  moveService,
  nameOf,
  removeServicePeer,
  type Service,
} from '../actions/services.ts'
import { PeerLinks } from '../components/peer-links.tsx'
import { type Column, Table } from '../components/table.tsx'
import { Card, Message, StateBadge } from '../components/ui.tsx'
import { useStatus } from '../data/hooks.ts'
import { orDash, show, someOf } from '../data/text.ts'

/** Returns the facts that shares and NVMe exports have. */
export function serviceFacts({
  volume,
  size,
  serving_peer,
  sessions,
}: Extract<Service, { volume: string }>) {
  const clients = [...new Set(sessions?.map(one => one.replace(/:\d+$/, '')))]
  return {
    Volume: <a href={`#/volumes/${volume}`}>{volume}</a>,
    Size: show.size(size),
    'Served by': serving_peer ? <PeerLinks names={serving_peer} /> : orDash(null),
    Clients: sessions ? someOf(clients) || 'none' : 'unknown',
  }
}

/** Shows the commands that a client runs, as an entry of `Facts`. */
export function ClientCommands({ term, text }: { term: string; text: string }) {
  return (
    <div class="whole">
      <dt>{term}</dt>
      <dd class="command">
        <code>{text}</code>
      </dd>
    </div>
  )
}

/** Lists the peers that may serve a service, with the reason of each that cannot. */
export function ServicePeers({ service }: { service: Service }) {
  type Peer = Service['peers'][number]
  const portal: Column<Peer> = {
    header: 'Portal',
    class: 'wide',
    cell: row => <code>{row.portal}</code>,
  }
  const columns: Column<Peer>[] = [
    { header: 'Peer', cell: row => <PeerLinks names={row.name} /> },
    ...('nqn' in service ? [portal] : []),
    {
      header: 'State',
      cell: ({ state, error }) => (
        <>
          <StateBadge state={state} />
          {error && (
            <div class="muted">
              <Message text={error} />
            </div>
          )}
        </>
      ),
    },
    {
      header: 'Actions',
      class: 'buttons',
      cell: ({ name, state }) => (
        <ActionButtons
          subject={name}
          actions={[
            state === 'standby' && service.state !== 'disabled' && moveService(service, name),
            service.peers.length > 1 && removeServicePeer(service, name),
          ]}
        />
      ),
    },
  ]
  const add = addServicePeer(service, useStatus())
  return (
    <Card title="Peers" aside={<ActionButtons subject={`to ${nameOf(service)}`} actions={[add]} />}>
      <Table
        columns={columns}
        rows={service.peers}
        keyOf={row => row.name}
        empty={{ icon: 'topology', title: 'No peer may serve it' }}
      />
    </Card>
  )
}
