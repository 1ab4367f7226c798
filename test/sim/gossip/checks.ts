// The checks of the gossip simulator. They judge by what the peers deliver and report, and never by the
// state of gossip itself. `World.onPresence` has the one check that applies at all times.
import { fullMeshMax } from '../../../src/gossip/limits.ts'
import { digestIntervalMs } from '../../../src/gossip/membership/timing.ts'
import { type SimPeer, times } from './peer.ts'
import type { World } from './world.ts'

const targetMs = 60_000
/** The time for a probe, the ticks around it, and a new connection. */
const repairMs = 20_000
/** A message must arrive sooner than most syncs would deliver it. */
const deliveryMs = 1_000
const publishersMax = 10

/** Returns the time from the end of the last fault until all peers must deliver again. */
export function healMs(world: World): number {
  return world.hasOldPeers ? Math.max(targetMs, oldTimeoutMs(world) + repairMs) : targetMs
}

/** Returns the time within which a peer that has died must be down for all. */
export function detectionMs(world: World): number {
  return world.hasOldPeers ? 2 * oldTimeoutMs(world) + repairMs : targetMs
}

/** Returns the timeout that a peer of release 3.0 applies to a link, and then to its member. */
function oldTimeoutMs({ members }: World): number {
  return Math.max(times.downAfterMs, 2 * digestIntervalMs(members.length, times.digestMs, true))
}

/** Returns a running peer for which another running one is not up. */
export function findNotUp(world: World): string | undefined {
  const running = new Set(world.running.map(peer => peer.id))
  for (const observer of world.running) {
    const subject = observer.seenAs(presence => presence !== 'up').find(id => running.has(id))
    if (subject !== undefined) return `the running p${subject} is not up for p${observer.id}`
  }
  return undefined
}

/** Returns a running peer for which a stopped one is not down. */
export function findNotDown(world: World): string | undefined {
  const stopped = new Set(world.peers.filter(peer => !peer.isRunning).map(peer => peer.id))
  // Without heartbeats, a peer of a large cluster may never have heard of the other one.
  const mayBeUnknown = world.hasOldPeers && world.members.length > fullMeshMax
  for (const observer of world.running) {
    const subject = observer
      .seenAs(presence => presence !== 'down' && !(mayBeUnknown && presence === 'unknown'))
      .find(id => stopped.has(id))
    if (subject !== undefined) return `the dead p${subject} is not down for p${observer.id}`
  }
  return undefined
}

/** Publishes a delta on each of `publishers`, and returns a running peer that misses one. */
export async function findUndelivered(
  world: World,
  publishers: readonly SimPeer[] = world.sample(world.running, publishersMax),
): Promise<string | undefined> {
  const sentMs = world.nowMs
  const textOf = (peer: SimPeer) => `the delta of p${peer.id} at ${sentMs}`
  for (const peer of publishers) peer.run(gossip => gossip.publishDelta(Buffer.from(textOf(peer))))
  await world.sleep(deliveryMs)
  for (const publisher of publishers)
    for (const peer of world.running)
      if (peer !== publisher && !peer.received.delete(textOf(publisher)))
        return `a delta of p${publisher.id} has not reached p${peer.id}`
  return undefined
}

/** Returns a running peer that lacks a digest which another one has published before `beforeMs`. */
export function findStaleDigest(world: World, beforeMs: number): string | undefined {
  const running = world.running
  for (const origin of running) {
    const sentMs = origin.digests.get(origin.id)!
    if (sentMs >= beforeMs) continue
    const stale = running.find(peer => peer.digests.get(origin.id) !== sentMs)
    if (stale) return `p${stale.id} lacks the newest digest of p${origin.id}`
  }
  return undefined
}

/** Ends the run if `finding` is one. */
export function expectNone(world: World, check: string, finding: string | undefined): void {
  if (finding !== undefined) world.fail(check, finding)
}

/** Waits for as long as healing may take after the last fault, and then checks that it is complete. */
export async function expectHealed(world: World): Promise<void> {
  const faultsEndedMs = world.nowMs
  const hasDead = world.running.length < world.peers.length
  await world.sleep(healMs(world) - deliveryMs)
  expectNone(world, 'undelivered', await findUndelivered(world))
  expectNone(world, 'not-up', findNotUp(world))
  if (hasDead) await world.sleep(faultsEndedMs + detectionMs(world) - world.nowMs)
  expectNone(world, 'not-down', findNotDown(world))
  // The syncs that pass a record on in quick succession miss a few peers, which get it in a regular one.
  for (let left = 3; left > 0 && findStaleDigest(world, faultsEndedMs); left--)
    await world.sleep(times.syncMs)
  expectNone(world, 'stale-digest', findStaleDigest(world, faultsEndedMs))
}

/** Measures the I/O as `shoal status` does, and checks the replies and the connections that it takes. */
export async function expectMeasured(world: World, requester: SimPeer): Promise<void> {
  const others = world.running.filter(peer => peer !== requester).map(peer => peer.id)
  const replies = await requester.run(gossip => gossip.measureIo(others, 250))
  const missing = others.find(id => replies.get(id) !== id)
  if (missing !== undefined)
    world.fail('unreported', `p${requester.id} lacks figures of p${missing}`)
  const connections = requester.machine.sockets.size
  if (world.members.length > fullMeshMax && connections > fullMeshMax)
    world.fail('connections', `p${requester.id} has ${connections} connections after a measurement`)
}
