// Names the faulty parts of the network. Each peer reports its own paths, so one bad port appears in
// the reports of all peers. This module joins the paths that share an end, and names that end if there
// is only one.

import type { Finding } from '../../../common/finding.ts'
import { type FaultyPath, pathFaultKinds } from '../../../common/path-faults.ts'
import { type ClusterState, peerName } from '../../../data/state.ts'
import type { HealthSource } from '../health-source.ts'
import type { PathFaults, PeerReports } from '../peer-reports.ts'
import { peersOutsideNetworks } from './networks.ts'

/** The health check that reports faulty network ports and links. */
export const networkHealth: HealthSource = ({ state, reports }) => [
  ...linkFindings(state, faultsOfNetwork(reports)),
  ...outsideNetworkFindings(state),
]

/** Omits the slow paths with an end that lacks processor time, and so is late with its probes. */
function faultsOfNetwork(reports: PeerReports): PathFaults {
  const isExplained = (from: number, { fault, to }: FaultyPath) =>
    fault === 'slow' && (reports.waitsForCore(from) || reports.waitsForCore(to))
  const all = [...reports.pathFaults()]
  return new Map(all.map(([from, paths]) => [from, paths.filter(one => !isExplained(from, one))]))
}

/** One address of one peer. */
interface Port {
  peer: number
  address: string
  /** The name of the network interface, which only the port's own peer knows. */
  interface: string
}

/** A path between two ports, whichever of them has reported it. */
interface Link {
  ends: [Port, Port]
  lossPpm: number
  /** Whether both ends have reported it. */
  isMutual?: boolean
}

const portsShownMax = 4

type Describe = (where: string, links: Link[], state: ClusterState) => Finding

const texts: Record<FaultyPath['fault'], Describe> = {
  down: where => ({
    health: 'warn',
    code: 'path_down',
    message: `${where} is down; traffic uses another network`,
    next: 'check the cables, the switch, the firewall and the MTU: shoal peer links',
  }),
  relayed: where => ({
    health: 'warn',
    code: 'link_relayed',
    message: `${where} is down; another peer relays the traffic, which is slower`,
    next: 'check the cables, the switch, the firewall and the MTU: shoal peer links',
  }),
  lossy: (where, links) => ({
    health: 'warn',
    code: 'link_lossy',
    message: `${where} loses up to ${formatLoss(links)} of its packets`,
    next: 'check the cables, and the error and drop counters of the ports: shoal peer links',
  }),
  slow: where => ({
    health: 'warn',
    code: 'link_slow',
    message: `${where} carries about 100 Mbit/s or less, a fraction of the other links`,
    next: 'check the cables, and the speed that the ports have negotiated: shoal peer links',
  }),
  cut: (where, links, state) => ({
    ...(cutsLeaderOff(state, links)
      ? { health: 'error', code: 'network_down' }
      : { health: 'warn', code: 'path_down' }),
    message: `${where} is down, and replication may use no other network`,
    next: 'check the cables, the switch, the firewall and the MTU, or permit another network: shoal cluster set --fallback-networks SUBNET',
    about: links.flatMap(link => link.ends.map(end => `peer ${end.peer}` as const)),
  }),
}

/** Returns whether the leader reaches no majority of the voters, and so cannot exclude the others. */
function cutsLeaderOff({ leader, voters }: ClusterState, links: readonly Link[]): boolean {
  const pairs = links.map(link => link.ends.map(end => end.peer))
  const cutOff = pairs.filter(pair => pair.some(id => id === leader)).flat()
  return 2 * voters.filter(id => id !== leader && cutOff.includes(id)).length >= voters.length
}

/** Returns one finding for each faulty port, link or network. */
export function linkFindings(state: ClusterState, faults: PathFaults): Finding[] {
  return pathFaultKinds.flatMap(kind =>
    connectedGroups(linksOf(state, faults, kind)).map(links =>
      texts[kind](describePlace(state, links), links, state),
    ),
  )
}

/** Reports the peers whose replication cannot use a chosen network. No path shows that as a fault. */
export function outsideNetworkFindings(state: ClusterState): Finding[] {
  return peersOutsideNetworks(state).map(({ name }) => ({
    health: 'warn',
    code: 'network_missing',
    message: `${name} has no address in a replication network, so its disks are reached through another one`,
    next: `check the ports and addresses of ${name}, or add its subnet: shoal cluster set --networks`,
  }))
}

/**
 * Returns the links between running peers that have this kind of fault. It ignores a peer that is
 * down: its last reports are stale, and the reports about it are not the network's fault.
 */
function linksOf(state: ClusterState, faults: PathFaults, kind: FaultyPath['fault']): Link[] {
  const isUp = (id: number) => state.peers.some(peer => peer.id === id && peer.state !== 'down')
  // A witness receives no data, so it needs no fast link.
  const isExempt = (id: number) =>
    kind === 'slow' && state.peers.some(peer => peer.id === id && peer.witness)
  const counts = (id: number) => isUp(id) && !isExempt(id)
  const ports = new Map<string, Port>()
  const portOf = (peer: number, address: string) => {
    const key = `${peer} ${address}`
    if (!ports.has(key)) ports.set(key, { peer, address, interface: '' })
    return ports.get(key)!
  }
  const links: Link[] = []
  for (const [from, paths] of faults) {
    for (const path of paths.filter(one => one.fault === kind && counts(from) && counts(one.to))) {
      const ends: Link['ends'] = [portOf(from, path.local), portOf(path.to, path.remote)]
      ends[0].interface = path.interface
      const reverse = links.find(link => ends.every(end => link.ends.includes(end)))
      const lossPpm = Math.max(reverse?.lossPpm ?? 0, path.loss_ppm)
      if (reverse) Object.assign(reverse, { lossPpm, isMutual: true })
      else links.push({ ends, lossPpm })
    }
  }
  // A peer that has just died or returned looks cut off too, but does not report that itself.
  return links.filter(link => kind !== 'cut' || link.isMutual)
}

function connectedGroups(links: readonly Link[]): Link[][] {
  let groups: Link[][] = []
  for (const link of links) {
    const touches = (group: Link[]) =>
      group.some(one => one.ends.some(end => link.ends.includes(end)))
    groups = [...groups.filter(group => !touches(group)), [...groups.filter(touches).flat(), link]]
  }
  return groups
}

function describePlace(state: ClusterState, links: Link[]): string {
  const describe = (port: Port) => {
    const details = [port.interface, port.address].filter(Boolean).join(', ')
    return `${peerName(state, port.peer)}${details && ` (${details})`}`
  }
  const ports = [...new Set(links.flatMap(link => link.ends))].sort((a, b) => a.peer - b.peer)
  if (links.length === 1) return `the link between ${ports.map(describe).join(' and ')}`
  const common = ports.find(port => links.every(link => link.ends.includes(port)))
  if (common) return `the port of ${describe(common)}`
  const more = ports.length > portsShownMax ? ` and ${ports.length - portsShownMax} more` : ''
  return `the network between ${ports.slice(0, portsShownMax).map(describe).join(', ')}${more}`
}

function formatLoss(links: readonly Link[]): string {
  return `${(Math.max(...links.map(link => link.lossPpm)) / 10_000).toFixed(1)} %`
}
