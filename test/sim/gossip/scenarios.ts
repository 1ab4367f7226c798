// The scripts that the gossip simulator runs: the random faults of a seed, and one fixed scenario for each
// rule of the protocol, with the mutants that it must detect.
import type { Mutant } from '../../../src/common/mutants.ts'
import { ClusterGossip } from '../../../src/gossip/cluster-gossip.ts'
import { eventsPerPeerMax, fullMeshMax } from '../../../src/gossip/limits.ts'
import { signerOf } from '../../../src/gossip/membership/keys.ts'
import { encodeRecord } from '../../../src/gossip/records/record-codec.ts'
import { expectHealed, expectMeasured, expectNone, findNotUp } from './checks.ts'
import {
  blockPair,
  muteStream,
  orphanConnections,
  partition,
  pause,
  randomFaults,
  restart,
  stallDuringSetup,
} from './faults.ts'
import { clusterId, type SimPeer } from './peer.ts'
import type { World } from './world.ts'

/** The mutants that the gossip simulator detects. */
export type GossipMutant = Extract<Mutant, `Gossip${string}`>

/** The smallest size at which a cluster stays too large for a full mesh when a few peers leave. */
const large = fullMeshMax + 4

/** Starts `count` peers, and gives them time to connect. */
export async function form(world: World, count: number): Promise<SimPeer[]> {
  const peers = world.add(count)
  await world.start(peers)
  await world.sleep(count > fullMeshMax ? 30_000 : 10_000)
  return peers
}

/** Runs a few random faults, and checks that the cluster heals. Without `peers`, the seed draws a size. */
export async function runSeed(world: World, peers: number | undefined): Promise<void> {
  const [min, max] = world.sample(sizes, 1)[0]!
  await form(world, peers ?? world.between(min, max))
  for (let left = world.between(1, 5); left > 0; left--) {
    await world.sample(Object.values(randomFaults), 1)[0]!(world)
    // Brief faults in quick succession add up to a long one, which may make a peer count as down.
    const isQuick = world.between(0, 2) === 0
    if (isQuick) world.excuses.push({ covers: () => true, untilMs: world.nowMs + 200_000 })
    await world.sleep(isQuick ? world.between(0, 2_000) : world.between(20_000, 30_000))
  }
  if (world.hasOldPeers) await upgrade(world)
  await expectHealed(world)
  await expectMeasured(world, world.sample(world.running, 1)[0]!)
}

/** The ranges of sizes. Most are small, because a seed of a large cluster costs as much as 30 others. */
const sizes: [number, number][] = [
  ...Array<[number, number]>(12).fill([2, 6]),
  ...Array<[number, number]>(12).fill([7, 14]),
  [15, 30],
  [large, large + 16],
]

/** Restarts the peers of release 3.0 with this one, and then raises the level. */
async function upgrade(world: World): Promise<void> {
  await expectHealed(world)
  for (const peer of world.running.filter(one => one.program !== ClusterGossip)) {
    peer.program = ClusterGossip
    await restart(world, peer, 'shutdown', 1_000)
  }
  await world.sleep(30_000)
  world.hasOldPeers = false
  world.setMembers(world.peers)
}

/** A fixed script. Each of its mutants must break the check that is named with it. */
export interface Scenario {
  script: (world: World) => Promise<void>
  detects: Partial<Record<GossipMutant, string>>
  /** Whether it has too many peers for `npm test`. */
  isLarge?: true
}

/** The fixed scenarios, by name. */
export const scenarios: Record<string, Scenario> = {
  'sites-that-started-apart': {
    detects: { GossipWithoutRing: 'undelivered' },
    async script(world) {
      const peers = world.add(10)
      await partition(world, peers.slice(0, 5), async () => {
        await world.start(peers)
        await world.sleep(10_000)
      })
      await expectHealed(world)
    },
  },
  'many-addresses': {
    detects: { GossipAnnouncesAddresses: 'not-up' },
    async script(world) {
      const peers = world.add(2)
      const addresses = Array.from({ length: 400 }, (_, at) => `10.96.${at >> 7}.${1 + (at & 127)}`)
      for (const { machine } of peers) machine.furtherAddresses = addresses
      await world.start(peers)
      await world.sleep(5_000)
      expectNone(world, 'not-up', findNotUp(world))
    },
  },
  'stalls-during-setup': {
    detects: { GossipKeepsMuteLink: 'false-down' },
    async script(world) {
      const [peer] = await form(world, 2)
      for (let segments = 0; segments <= 16; segments++) {
        await stallDuringSetup(world, peer!, segments, 6_000)
        await expectHealed(world)
      }
    },
  },
  'dead-stream': {
    detects: { GossipKeepsSilentLink: 'undelivered' },
    async script(world) {
      const [peer] = await form(world, 2)
      await muteStream(world, peer!)
      await expectHealed(world)
    },
  },
  'changed-address': {
    detects: { GossipKeepsAbandonedLink: 'false-down' },
    async script(world) {
      const peers = await form(world, 3)
      await orphanConnections(world, peers[1]!)
      await expectHealed(world)
    },
  },
  'blocked-pair': {
    detects: { GossipTrustsOneLink: 'false-down' },
    async script(world) {
      const peers = await form(world, 3)
      await blockPair(world, peers.slice(0, 2), 300_000)
      await expectHealed(world)
    },
  },
  'idle-links': {
    detects: { GossipWithoutHeartbeats: 'reconnected' },
    async script(world) {
      for (const peer of await form(world, 3)) peer.publishesDigests = false
      const before = world.network.connections
      await world.sleep(300_000)
      if (world.network.connections > before) world.fail('reconnected', 'an idle link was closed')
      await expectHealed(world)
    },
  },
  'death-after-a-digest': {
    detects: { GossipTimesOutTwice: 'not-down' },
    async script(world) {
      // Members that never start make the intervals those of a large full mesh.
      const peers = world.add(20).slice(0, 2)
      await world.start(peers)
      await world.sleep(10_000)
      peers[0]!.publishDigest()
      await world.sleep(100)
      await peers[0]!.stop('power')
      await expectHealed(world)
    },
  },
  'idle-syncs': {
    detects: { GossipSyncListsAll: 'idle-bytes' },
    async script(world) {
      const peers = await form(world, 3)
      const bytesPerMinute = async () => {
        const before = peers[0]!.machine.bytes
        await world.sleep(300_000)
        return (peers[0]!.machine.bytes - before) / 5
      }
      const without = await bytesPerMinute()
      for (const peer of peers)
        for (let count = 0; count < eventsPerPeerMax; count++) peer.publishEvent(`${count}`)
      // The others keep the events of its previous run.
      await restart(world, peers[0]!, 'crash', 1_000)
      await world.sleep(30_000)
      const withEvents = await bytesPerMinute()
      if (withEvents > 1.1 * without)
        world.fail('idle-bytes', `stored events raise ${without} bytes per minute to ${withEvents}`)
    },
  },
  forgeries: {
    detects: { GossipToleratesForgeries: 'unpunished' },
    async script(world) {
      const [forger, ...others] = await form(world, 3)
      const sign = signerOf(Buffer.alloc(32))
      for (let sequence = 1; sequence <= 100; sequence++) {
        const origin = { peer: 2, incarnation: 1, sequence }
        const record = encodeRecord(clusterId, origin, { kind: 'map', map_epoch: 1 }, sign)
        await forger!.run(gossip => gossip.node!.publish('digest', record))
        await world.sleep(200)
      }
      for (const { id, invalidRecords } of others)
        if (invalidRecords > 50)
          world.fail('unpunished', `p${id} verified ${invalidRecords} forgeries`)
      await expectHealed(world)
    },
  },
  'large-partition': {
    isLarge: true,
    detects: { GossipNeverRenews: 'undelivered', GossipIgnoresAges: 'false-down' },
    async script(world) {
      const peers = await form(world, large)
      await world.sleep(25_000)
      await partition(world, peers.slice(0, large / 2), 90_000)
      await expectHealed(world)
    },
  },
  'large-pause-and-deaths': {
    isLarge: true,
    detects: {},
    async script(world) {
      const [paused, ...others] = await form(world, large)
      await pause(world, paused!, 70_000)
      await others[0]!.stop('power')
      await others[1]!.stop('crash')
      await expectHealed(world)
    },
  },
  'large-status': {
    isLarge: true,
    detects: { GossipAsksAllPeers: 'connections', GossipKeepsSurplusLinks: 'connections' },
    async script(world) {
      const peers = await form(world, large)
      const sockets = () => peers.reduce((sum, peer) => sum + peer.machine.sockets.size, 0)
      const before = sockets()
      await expectMeasured(world, peers.at(-1)!)
      await world.sleep(60_000)
      if (sockets() > 1.03 * before)
        world.fail('connections', `a measurement has raised ${before} sockets to ${sockets()}`)
    },
  },
  'growing-beyond-a-full-mesh': {
    isLarge: true,
    detects: {},
    async script(world) {
      await form(world, fullMeshMax)
      const joined = world.add(2)
      await world.start(joined)
      await expectHealed(world)
      for (const peer of joined) await peer.stop('shutdown')
      world.setMembers(world.running)
      await expectHealed(world)
    },
  },
}
