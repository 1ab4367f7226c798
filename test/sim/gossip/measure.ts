// Measures the figures of gossip in docs/internals/performance.md: the idle cost of a peer, the time until
// a dead peer is down for all, and the time that a partition takes to heal.
import { fullMeshMax } from '../../../src/gossip/limits.ts'
import { expectMeasured, findNotDown, findNotUp, findUndelivered } from './checks.ts'
import { partition } from './faults.ts'
import type { SimPeer } from './peer.ts'
import { form } from './scenarios.ts'
import type { World } from './world.ts'

const idleMs = 60_000
const partitionMs = 90_000
/** The time after which a figure that has not been reached ends the run. */
const waitMsMax = 180_000

/** Runs a cluster of `count` peers, and prints each figure once it is known. `isBare` means without libp2p. */
export async function measure(
  world: World,
  { count, isBare }: { count: number; isBare: boolean },
  print: (line: string) => void,
): Promise<void> {
  const peers = await form(world, count)
  await world.sleep(30_000)
  const total = (of: (peer: SimPeer) => number) => peers.reduce((sum, peer) => sum + of(peer), 0)
  const before = total(peer => peer.machine.bytes)
  await world.sleep(idleMs)
  const rate = (total(peer => peer.machine.bytes) - before) / count / (idleMs / 1_000)
  const connectionsOf = (peer: SimPeer) =>
    isBare ? peer.run(gossip => gossip.node!.connectedPeerIds().size) : peer.machine.sockets.size
  const most = () => Math.max(...peers.map(connectionsOf))
  const mean = total(connectionsOf) / count
  print(`idle bytes per second, sent and received by a peer: ${Math.round(rate)}`)
  print(`connections of a peer: ${mean.toFixed(1)} on average, ${most()} at most`)

  await peers.at(-1)!.stop('power')
  const detected = await secondsUntil(world, async () => findNotDown(world))
  print(`from a loss of power until the peer is down for all: ${detected} s`)

  // A site of consecutive IDs is the worst case, because the ring leaves it only once.
  const sites = [peers.slice(0, count >> 1), peers.slice(count >> 1, -1)]
  await partition(world, sites[0]!, partitionMs)
  const publishers = () => sites.flatMap(site => world.sample(site, 1))
  const [delivered, up] = await Promise.all([
    secondsUntil(world, () => findUndelivered(world, publishers())),
    secondsUntil(world, async () => findNotUp(world)),
  ])
  print(`from the end of a partition until messages reach all: ${delivered} s`)
  print(`from the end of a partition until all are up for all: ${up} s`)

  if (count <= fullMeshMax || isBare) return
  await expectMeasured(world, peers[0]!)
  print(`connections of a peer after a status with the figures of all: ${most()} at most`)
}

/** Polls every second until `find` finds nothing, and returns the time that this has taken. */
async function secondsUntil(world: World, find: () => Promise<string | undefined>) {
  const startMs = world.nowMs
  for (;;) {
    const [finding] = await Promise.all([find(), world.sleep(1_000)])
    if (finding === undefined) return Math.round((world.nowMs - startMs) / 1_000)
    if (world.nowMs - startMs > waitMsMax) world.fail('not-reached', finding)
  }
}
