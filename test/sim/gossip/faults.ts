// The faults of the gossip simulator. Each function injects one, and returns when it has ended. A fault
// that lasts long enough excuses the peers that it separates for calling each other down.
import { fullMeshMax } from '../../../src/gossip/limits.ts'
import { healMs } from './checks.ts'
import type { Cut, SimSocket } from './network.ts'
import type { SimPeer } from './peer.ts'
import type { Excuse, World } from './world.ts'

/** The longest fault after which no peer may be called down. */
const briefMsMax = 7_000
/** The size from which on one side of a partition keeps its own peers connected in a large cluster. */
const connectedShareMin = 1 / 3

/** Runs a fault, which excuses what `covers` accepts until the cluster must have healed. */
async function excusing(world: World, covers: Excuse['covers'], fault: () => Promise<void>) {
  const excuse = { covers, untilMs: Infinity }
  world.excuses.push(excuse)
  await fault()
  excuse.untilMs = world.nowMs + healMs(world)
}

function names(peers: readonly SimPeer[]): string {
  return peers.length > 10 ? `${peers.length} peers` : peers.map(peer => `p${peer.id}`).join(', ')
}

/** Drops the packets from `side` to the other peers for as long as `during` takes, and usually back too. */
export async function partition(
  world: World,
  side: readonly SimPeer[],
  during: number | (() => Promise<void>),
  isOneWay = false,
): Promise<void> {
  world.trace(`fault: ${isOneWay ? 'one-way loss from' : 'partition of'} ${names(side)}`)
  const machines = new Set(side.map(peer => peer.machine))
  const cut: Cut = (from, to) =>
    machines.has(from) !== machines.has(to) && (machines.has(from) || !isOneWay)
  const isSmall = (isInside: boolean) => {
    const size = isInside ? side.length : world.peers.length - side.length
    return world.peers.length > fullMeshMax && size < connectedShareMin * world.peers.length
  }
  const isBrief = typeof during === 'number' && during <= briefMsMax
  const covers: Excuse['covers'] = ({ machine: one }, { machine: other }) =>
    !isBrief && (machines.has(one) !== machines.has(other) || isSmall(machines.has(one)))
  await excusing(world, covers, async () => {
    world.network.cuts.add(cut)
    await (typeof during === 'number' ? world.sleep(during) : during())
    world.network.cuts.delete(cut)
  })
  world.trace('the partition ends')
}

/** Drops the packets between two peers for `ms`. That is no excuse while a third one reaches both. */
export async function blockPair(world: World, pair: readonly SimPeer[], ms: number): Promise<void> {
  world.trace(`fault: the path between ${names(pair)} is blocked for ${ms} ms`)
  const machines = new Set(pair.map(peer => peer.machine))
  const cut: Cut = (from, to) => machines.has(from) && machines.has(to)
  const isAlone = world.running.length <= 2
  await excusing(
    world,
    () => isAlone,
    async () => {
      world.network.cuts.add(cut)
      await world.sleep(ms)
      world.network.cuts.delete(cut)
    },
  )
}

/** Pauses a process. That is no excuse for the peer itself to call others down. */
export async function pause(world: World, peer: SimPeer, ms: number): Promise<void> {
  world.trace(`fault: p${peer.id} is paused for ${ms} ms`)
  peer.process.pause(ms)
  const covers: Excuse['covers'] = (_, subject) => ms > briefMsMax && subject === peer
  await excusing(world, covers, () => world.sleep(ms))
}

/** Resets up to `count` connections of a peer, as a firewall does. */
export function reset(world: World, peer: SimPeer, count: number): void {
  world.trace(`fault: up to ${count} connections of p${peer.id} are reset`)
  for (const socket of world.sample([...peer.machine.sockets], count)) {
    socket.other?.fail('ECONNRESET')
    socket.fail('ECONNRESET')
  }
}

/**
 * Makes all connections of a peer lose everything permanently, while new ones work, as after a change of
 * its address. In a large cluster, no heartbeat may then arrive for long enough to call a peer down.
 */
export async function orphanConnections(world: World, peer: SimPeer): Promise<void> {
  world.trace(`fault: the connections of p${peer.id} lose everything from now on`)
  const isLarge = world.peers.length > fullMeshMax
  const covers: Excuse['covers'] = (observer, subject) =>
    isLarge && (observer === peer || subject === peer)
  await excusing(world, covers, async () => {
    for (const socket of peer.machine.sockets)
      for (const end of [socket, socket.other ?? socket]) end.stalledUntilMs = Infinity
  })
}

/** Resets connections, and stalls the next new one for `ms` once it has carried `segments`. */
export async function stallDuringSetup(
  world: World,
  peer: SimPeer,
  segments: number,
  ms: number,
): Promise<void> {
  const { network } = world
  const stall = (socket: SimSocket) => {
    world.trace(`fault: a new connection stalls for ${ms} ms after ${segments} segments`)
    for (const end of [socket, socket.other!]) end.stalledUntilMs = world.nowMs + ms
  }
  network.onConnection = socket => {
    network.onConnection = () => undefined
    let left = segments
    for (const end of [socket, socket.other!]) end.onSegment = () => left-- === 0 && stall(socket)
  }
  reset(world, peer, 2)
  await world.sleep(ms + 3_000)
  network.onConnection = () => undefined
}

/** Makes the next gossipsub stream on which `peer` writes lose everything, while its connection works. */
export async function muteStream(world: World, peer: SimPeer): Promise<void> {
  world.trace(`fault: a stream of p${peer.id} stops delivering`)
  peer.process.streamsToMute++
  peer.publishDigest()
  await world.sleep(1_000)
  peer.process.streamsToMute = 0
}

/** Stops a peer, and starts it again after `ms`. */
export async function restart(
  world: World,
  peer: SimPeer,
  how: Parameters<SimPeer['stop']>[0],
  ms: number,
): Promise<void> {
  world.trace(`fault: p${peer.id} restarts after a ${how} and ${ms} ms`)
  const isNoticed = how === 'shutdown' || ms > briefMsMax
  const covers: Excuse['covers'] = (_, subject) => isNoticed && subject === peer
  await excusing(world, covers, async () => {
    await peer.stop(how)
    await world.sleep(ms)
    await peer.start()
  })
}

const anyPeer = (world: World) => world.sample(world.running, 1)[0]!
const anyEnd = (world: World) => world.sample(['shutdown', 'crash', 'power'] as const, 1)[0]!

function anyDuration(world: World): number {
  const [min, max] = world.sample(
    [briefRange, briefRange, [8_000, 40_000], [40_000, 130_000]],
    1,
  )[0]!
  return world.between(min!, max!)
}

const briefRange = [100, briefMsMax]

/** Returns a site of consecutive IDs or of random ones, which is half of the cluster or any part. */
function anySide(world: World): SimPeer[] {
  const { peers } = world
  const size = world.between(0, 1) === 0 ? peers.length >> 1 : world.between(1, peers.length - 1)
  return world.between(0, 1) === 0 ? peers.slice(0, size) : world.sample(peers, size)
}

/** The faults from which a seed draws. */
export const randomFaults: Record<string, (world: World) => Promise<void> | void> = {
  partition: world => partition(world, anySide(world), anyDuration(world)),
  oneWayLoss: world => partition(world, anySide(world), anyDuration(world), true),
  blockPair: world => blockPair(world, world.sample(world.running, 2), anyDuration(world)),
  pause: world => pause(world, anyPeer(world), anyDuration(world)),
  reset: world => reset(world, anyPeer(world), world.between(1, 10)),
  orphan: world => orphanConnections(world, anyPeer(world)),
  stall: world =>
    stallDuringSetup(world, anyPeer(world), world.between(0, 20), world.between(1_000, briefMsMax)),
  muteStream: world => muteStream(world, anyPeer(world)),
  restart: world => restart(world, anyPeer(world), anyEnd(world), anyDuration(world)),
  async departure(world) {
    if (world.running.length <= 2) return
    const [peer, how] = [anyPeer(world), anyEnd(world)]
    const isRemoved = world.between(0, 1) === 0
    world.trace(`fault: p${peer.id} departs by a ${how}${isRemoved ? ', and is removed' : ''}`)
    await peer.stop(how)
    if (isRemoved) world.setMembers(world.peers.filter(one => one !== peer))
  },
  async join(world) {
    world.trace('a peer joins')
    await world.start(world.add(1))
  },
}
