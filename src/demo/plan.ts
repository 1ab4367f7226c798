// What a demo consists of: plain data, from what was asked for and what is there already.
import { join } from 'node:path'
import { checkDiskSize } from '../common/disk-size.ts'
import { ShoalError } from '../common/errors.ts'
import { peerPaths, socketPathBytesMax } from '../common/paths.ts'
import { shellQuote } from '../common/text/shell-quote.ts'

export const peersMax = 32
const peersUsual = 3
export const disksMax = 16
export const volumeName = 'demo'
export const volumeSize = 2 ** 30
export const policyName = 'default'
const copiesMax = 3

export interface DemoPeer {
  name: string
  /** Known once it is a member. */
  id: number | null
  dir: string
  data_port: number
  gossip_port: number
  /** How many it was given: one of them that is there no more was taken out by a person. */
  disks?: number
  /** A person took it out of the cluster: its copies are made anew elsewhere, or that is done. */
  removed?: 'leaving' | 'gone'
}

export interface Demo {
  format: 1
  dir: string
  disks: number
  disk_size: number
  has_volume: boolean
  peers: DemoPeer[]
}

export interface DemoRequest {
  dir: string
  /** Null: as many as there are, or three. */
  peers: number | null
  disks: number
  disk_size: number
  has_volume: boolean
  /** Files of disks are written whole, as `disk add` does. */
  fills_disks?: boolean
  /** How long a peer may take until it answers. */
  ready_ms?: number
}

/** All but those that were removed. */
export function members(demo: Demo): DemoPeer[] {
  return demo.peers.filter(peer => !peer.removed)
}

/** How many have to be added. */
export function missingPeers({ peers }: DemoRequest, present: Demo | undefined): number {
  if (!present) return peers ?? peersUsual
  return Math.max(0, (peers ?? 0) - members(present).length)
}

/** A demo only grows: what is there stays as it is. */
export function planDemo(
  request: DemoRequest,
  present: Demo | undefined,
  freePort: () => number,
): Demo {
  checkRequest(request)
  const peers = [...(present?.peers ?? [])]
  for (let missing = missingPeers(request, present); missing > 0; missing--) {
    // The name of a removed peer is not given again: its directory is still there.
    const name = peerName(peers.length)
    const dir = join(request.dir, name)
    peers.push({ name, id: null, dir, data_port: freePort(), gossip_port: freePort() })
  }
  return {
    format: 1,
    dir: request.dir,
    disks: Math.max(request.disks, present?.disks ?? 0),
    disk_size: present?.disk_size ?? request.disk_size,
    has_volume: request.has_volume || (present?.has_volume ?? false),
    peers,
  }
}

export function peerName(index: number): string {
  return `p${index + 1}`
}

export function checkRequest(request: DemoRequest): void {
  const { disks, disk_size } = request
  const peers = request.peers ?? peersUsual
  if (!(peers >= 1 && peers <= peersMax))
    throw new ShoalError('usage', `a demo has 1 to ${peersMax} peers, not ${peers}`)
  if (!(disks >= 1 && disks <= disksMax))
    throw new ShoalError('usage', `a peer of a demo has 1 to ${disksMax} disks, not ${disks}`)
  checkDiskSize(disk_size)
  const longest = join(request.dir, peerName(peers - 1), 'run/shoal.sock')
  if (Buffer.byteLength(longest) > socketPathBytesMax) {
    throw new ShoalError('usage', `the directory ${request.dir} is too deep for unix sockets`, {
      next: 'choose a shorter one: --dir ~/demo',
    })
  }
}

/** Copies as far as the peers allow; with one peer its disks have to do. */
export function demoPolicy(demo: Demo): {
  copies: number
  min_in_sync: number
  failure_domain: 'peer' | 'disk'
} {
  const peers = members(demo).length
  const places = peers > 1 ? peers : demo.disks
  const copies = Math.min(copiesMax, places)
  return {
    copies,
    min_in_sync: Math.max(1, copies - 1),
    failure_domain: peers > 1 ? 'peer' : 'disk',
  }
}

/** Numbers of disks that it has yet to get, from 0; `present`: paths of those that it has. */
export function missingDisks(demo: Demo, peer: DemoPeer, present: readonly string[]): number[] {
  const all = Array.from({ length: demo.disks }, (_, index) => index)
  return all.slice(peer.disks ?? 0).filter(index => !present.includes(diskPath(peer, index)))
}

export function diskPath(peer: DemoPeer, index: number): string {
  return join(peerPaths(peer.dir).diskDir, `disk${index + 1}`)
}

export function serverOf(peer: DemoPeer): string {
  return `unix:${peerPaths(peer.dir).apiSocket}`
}

/** Small enough that three of them leave room on a small machine. */
const memory = '128MiB'

export function peerSettings(peer: DemoPeer): string {
  return [
    '# A peer of a demo; see shoal.toml(5).',
    '[peer]',
    `name = "${peer.name}"`,
    '[net]',
    `listen = "127.0.0.1:${peer.data_port}"`,
    '[gossip]',
    `listen = "127.0.0.1:${peer.gossip_port}"`,
    '[data]',
    'io_threads = 1',
    `memory = "${memory}"`,
    '',
  ].join('\n')
}

/**
 * Five commands that make a newcomer see something; `shoal` is what to type for the program, `uri` null where
 * no NBD client is at hand.
 */
export function nextCommands(demo: Demo, uri: string | null, shoal: string): string[] {
  const first = members(demo)[0]!
  const last = members(demo).at(-1)!
  return [
    `export SHOAL_SERVER=${shellQuote(serverOf(first))}`,
    `${shoal} status`,
    `${shoal} volume create db0 --size 512MiB`,
    uri ? `nbdinfo ${shellQuote(uri)}` : `${shoal} volume list`,
    // Nobody calls a peer lost at once.
    `${shoal} demo kill ${last.name} --dir ${shellQuote(demo.dir)} && sleep 5 && ${shoal} status`,
  ]
}
