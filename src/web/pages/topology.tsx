// The hardware by zone, rack, peer and disk, with the state and fill of each disk.
import { useState } from 'preact/hooks'
import type { Reply } from '../../api/contract.ts'
import { FillMeter, PageHeader, Pending, StateBadge, toneOf } from '../components/ui.tsx'
import { failureDomains } from '../data/failure-domains.ts'
import { slowRefreshMs, useQuery, useSession } from '../data/hooks.ts'
import { counted, sentence, show } from '../data/text.ts'
import { DrainDialog } from '../dialogs/drain-dialog.tsx'

type Peer = Reply<'peer.show'>
type Disk = Reply<'disk.show'>
type Space = Reply<'capacity.show'>['disks'][number]

/** Shows every peer with its disks. Levels that the cluster does not use are left out. */
export function TopologyPage() {
  const peers = useQuery('peer.list')
  const disks = useQuery('disk.list')
  const capacity = useQuery('capacity.show', {}, slowRefreshMs)
  const [draining, setDraining] = useState<Disk | null>(null)
  if (!peers.data || !disks.data) return <Pending query={peers.data ? disks : peers} />
  const disksByPeer = Map.groupBy(disks.data, disk => disk.peer)
  const spaces = new Map(capacity.data?.disks.map(space => [space.id, space]))
  const hasZones = peers.data.some(peer => peer.zone !== '')
  const hasRacks = peers.data.some(peer => peer.rack !== '')
  const summary = `${counted(peers.data.length, 'peer')}, ${counted(disks.data.length, 'disk')}`
  const card = (peer: Peer) => (
    <PeerCard
      key={peer.id}
      peer={peer}
      disks={disksByPeer.get(peer.name) ?? []}
      spaces={spaces}
      onDrain={setDraining}
    />
  )
  return (
    <>
      <PageHeader title="Topology" beside={<span class="muted">{summary}</span>} />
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
      {draining && <DrainDialog disk={draining} onClose={() => setDraining(null)} />}
    </>
  )
}

interface PeerProps {
  peer: Peer
  disks: Disk[]
  spaces: ReadonlyMap<number, Space>
  onDrain: (disk: Disk) => void
}

function PeerCard({ peer, disks, spaces, onDrain }: PeerProps) {
  const role = peer.is_leader ? 'leader' : peer.is_voter && 'voter'
  return (
    <section class={`card peer ${toneOf(peer.state)}`} aria-label={`Peer ${peer.name}`}>
      <header>
        <div>
          <h4>{peer.name}</h4>
          <span class="muted">{[peer.addresses[0], role].filter(Boolean).join(' · ')}</span>
        </div>
        {peer.maintenance_until && <StateBadge state="maintenance" />}
        <StateBadge state={peer.state} />
      </header>
      <ul class="rows">
        {disks.map(disk => (
          <DiskRow
            key={disk.id}
            disk={disk}
            // The record of a disk stays `in` while its peer is down.
            state={peer.state === 'down' && disk.state === 'in' ? 'down' : disk.state}
            space={spaces.get(disk.id)}
            onDrain={() => onDrain(disk)}
          />
        ))}
        {disks.length === 0 && <li class="muted">No disks</li>}
      </ul>
    </section>
  )
}

function DiskRow(props: { disk: Disk; state: string; space?: Space; onDrain: () => void }) {
  const { disk, state } = props
  const { mayOperate } = useSession()
  const fill = props.space?.fill ?? null
  const action = disk.state === 'draining' ? 'Stop draining' : 'Drain'
  return (
    <li class="disk">
      <div class="line">
        <strong>Disk {disk.id}</strong>
        <StateBadge state={state} />
        {mayOperate && disk.state !== 'out' && (
          <button
            type="button"
            class="small end"
            aria-label={`${action} disk ${disk.id}`}
            onClick={props.onDrain}
          >
            {action}
          </button>
        )}
      </div>
      <FillMeter share={fill ?? 0} />
      <div class="line muted">
        <span class="path" title={disk.path}>
          <bdi>{disk.path}</bdi>
        </span>
        <span class="end">
          {disk.class} · {show.size(disk.size)}
          {fill !== null && ` · ${show.percent(fill)} full`}
        </span>
      </div>
      {disk.reason && <p class="error toned">{sentence(disk.reason)}</p>}
    </li>
  )
}
