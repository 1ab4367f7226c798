// The peers by zone and rack with their disks, and the page of one peer.
import type { Reply } from '../../../api/contract.ts'
import { ActionButtons } from '../actions/dialog.tsx'
import { addDisk, replacePeer, toggleDrain, toggleMaintenance } from '../actions/hardware.tsx'
import { LinkMatrix } from '../components/link-matrix.tsx'
import {
  BackLink,
  Card,
  Facts,
  FillMeter,
  PageHeader,
  Pending,
  StateBadge,
  toneOf,
} from '../components/ui.tsx'
import { failureDomains } from '../data/failure-domains.ts'
import { foundData, useQuery, useSession } from '../data/hooks.ts'
import { counted, orDash, sentence, show, showTime } from '../data/text.ts'
import { IoCharts } from '../panels/trends.tsx'
import { DiskTable, type FilledDisk, useDisks } from './disks.tsx'

type Peer = Reply<'peer.show'>

/** Shows every peer with its disks. Levels that the cluster does not use are left out. */
export function PeersPage() {
  const peers = useQuery('peer.list')
  const { query, disks } = useDisks()
  if (!peers.data || !disks) return <Pending query={peers.data ? query : peers} />
  const disksByPeer = Map.groupBy(disks, disk => disk.peer)
  const hasZones = peers.data.some(peer => peer.zone !== '')
  const hasRacks = peers.data.some(peer => peer.rack !== '')
  const summary = `${counted(peers.data.length, 'peer')}, ${counted(disks.length, 'disk')}`
  const card = (peer: Peer) => (
    <PeerCard key={peer.id} peer={peer} disks={disksByPeer.get(peer.name) ?? []} />
  )
  return (
    <>
      <PageHeader title="Peers" beside={<span class="muted">{summary}</span>} />
      {failureDomains(peers.data).map(zone => (
        <section key={zone.name} class="zone">
          {hasZones && <h2>{zone.name ? `Zone ${zone.name}` : 'No zone'}</h2>}
          <div class="racks">
            {zone.members.map(rack => (
              <div
                key={rack.name}
                class={hasRacks ? 'rack' : undefined}
                style={{ '--peers': rack.members.length }}
              >
                {hasRacks && <h3>{rack.name ? `Rack ${rack.name}` : 'No rack'}</h3>}
                <div class="peers">{rack.members.map(card)}</div>
              </div>
            ))}
          </div>
        </section>
      ))}
      {peers.data.length > 1 && <LinkMatrix names={peers.data.map(peer => peer.name)} />}
    </>
  )
}

function roleOf(peer: Peer): string {
  if (peer.is_leader) return 'leader'
  if (peer.is_voter) return 'voter'
  return peer.is_client ? 'client' : 'member'
}

function PeerCard({ peer, disks }: { peer: Peer; disks: FilledDisk[] }) {
  return (
    <section class={`card peer ${toneOf(peer.state)}`} aria-label={`Peer ${peer.name}`}>
      <header>
        <div>
          <a class="name" href={`#/peers/${peer.name}`}>
            {peer.name}
          </a>
          <div class="muted">
            {[peer.addresses[0], roleOf(peer), peer.version].filter(Boolean).join(' · ')}
          </div>
        </div>
        {peer.maintenance_until && <StateBadge state="maintenance" />}
        <StateBadge state={peer.state} />
      </header>
      <ul class="rows">
        {disks.map(disk => (
          <DiskRow key={disk.id} disk={disk} />
        ))}
        {disks.length === 0 && <li class="muted">No disks</li>}
      </ul>
    </section>
  )
}

function DiskRow({ disk }: { disk: FilledDisk }) {
  return (
    <li class="disk">
      <div class="line">
        <a href={`#/disks/${disk.id}`}>
          <strong>Disk {disk.id}</strong>
        </a>
        <StateBadge state={disk.state} />
        <span class="end muted">{disk.fill !== null && `${show.percent(disk.fill)} full`}</span>
      </div>
      <FillMeter share={disk.fill ?? 0} />
      <div class="line muted">
        <span class="path" title={disk.path}>
          <bdi>{disk.path}</bdi>
        </span>
        <span class="end">
          {disk.class} · {show.size(disk.size)}
        </span>
      </div>
      {disk.reason && <p class="error toned">{sentence(disk.reason)}</p>}
    </li>
  )
}

/** Shows the peer `name`. */
export function PeerPage({ name }: { name: string }) {
  const query = useQuery('peer.show', { params: { name } })
  const peer = foundData(query)
  const mayHaveDisks = peer && !peer.is_client && !['down', 'out'].includes(peer.state)
  return (
    <>
      <BackLink page="peers" label="Peers" />
      <PageHeader title={name} beside={peer && <StateBadge state={peer.state} />}>
        {peer && peer.state !== 'out' && (
          <ActionButtons
            actions={[
              mayHaveDisks && addDisk(name),
              toggleMaintenance(peer),
              toggleDrain(peer),
              !peer.is_client && replacePeer(peer),
            ]}
          />
        )}
      </PageHeader>
      {peer ? <Properties peer={peer} /> : <Pending query={query} />}
      {peer && <IoCharts peer={name} />}
      <Card title="Disks">
        <DiskTable peer={name} />
      </Card>
    </>
  )
}

function Properties({ peer }: { peer: Peer }) {
  const io = useSession().io.latest?.peers.find(one => one.name === peer.name)
  const facts = {
    Role: roleOf(peer),
    Version: orDash(peer.version),
    Addresses: peer.addresses.map(address => <div>{address}</div>),
    Zone: orDash(peer.zone),
    Rack: orDash(peer.rack),
    Joined: showTime(peer.joined_at),
    'Maintenance until': orDash(peer.maintenance_until, showTime),
    Replicas: peer.groups,
    'Sole replicas': peer.only_copies,
    Serves: io ? <a href={`#/volumes?match=${peer.name}`}>{counted(io.volumes, 'volume')}</a> : '–',
    IOPS: orDash(io && io.read.iops + io.write.iops, show.count),
    Throughput: orDash(io && io.read.bytes_per_second + io.write.bytes_per_second, show.throughput),
    'Write latency, p99': orDash(io?.write.p99_us, show.latency),
  }
  return (
    <Card title="Properties">
      <Facts facts={facts} />
    </Card>
  )
}
