// Tests dissemination, anti-entropy and membership between real libp2p nodes on loopback.
import { Socket } from 'node:net'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { sleep } from '../../../src/common/clock.ts'
import {
  digestOf,
  eventOf,
  eventually,
  introduce,
  meshed,
  startPeers,
  stopAll,
  TestPeer,
} from './fixtures.ts'

const nodes = suite('gossip between real peers')

for (const count of [3, 7]) {
  nodes(`${count} peers: every peer receives the records of all others`, async () => {
    const peers = await startPeers(count)
    introduce(peers)
    await meshed(peers)
    for (const peer of peers) {
      peer.gossip.publishDigest(digestOf(peer.number))
      peer.gossip.publishEvent(eventOf(`from ${peer.number}`))
    }
    await eventually('all digests and events', () =>
      peers.every(peer => peer.digests.size === count - 1 && peer.events.length === count - 1),
    )
    const [first, second] = peers as [TestPeer, TestPeer]
    assert.equal(second.digests.get(1), digestOf(1))
    assert.is(first.presenceOf(2), 'up')
    assert.is(new Set(first.events).size, count - 1)
    await stopAll(peers)
  })
}

nodes('a delta of the largest size reaches the mesh of its publisher', async () => {
  const peers = await startPeers(3)
  introduce(peers)
  await meshed(peers)
  let attempt = 0
  // A peer receives nothing until the publisher knows of its subscription.
  await eventually('the delta', () => {
    peers[0]!.gossip.publishDelta(Buffer.alloc(192 * 1024, `\x01${attempt++}`))
    return peers.slice(1).some(peer => peer.deltas.includes(`1 ${192 * 1024}`))
  })
  await stopAll(peers)
})

nodes('a digest takes one write, and many of them do not exhaust the window', async () => {
  const peers = await startPeers(2, { syncMs: 3_600_000 })
  const [a, b] = peers as [TestPeer, TestPeer]
  const { _write, _writev } = Socket.prototype
  try {
    introduce(peers)
    let sent = 0
    // Unlike a digest, a delta arrives only once the subscriptions have been exchanged.
    await eventually('a delta', () => {
      a.gossip.publishDelta(Buffer.from(`${++sent}`))
      return b.deltas.length > 0
    })
    let writes = 0
    const counting = (write: (...all: never[]) => void) =>
      function (this: Socket, ...all: never[]) {
        writes++
        write.apply(this, all)
      }
    Object.assign(Socket.prototype, { _write: counting(_write), _writev: counting(_writev!) })
    const disks = Array.from({ length: 200 }, (_, id) => ({ ...digestOf(0).disks[0]!, id }))
    for (let count = 0; count < 60; count++) {
      a.gossip.publishDigest(digestOf(++sent, { disks }))
      await eventually('the digest arrives', () => b.digests.get(1)?.sent_at_ms === sent)
    }
    assert.ok(writes < 100, `${writes} writes`)
  } finally {
    Object.assign(Socket.prototype, { _write, _writev })
    await stopAll(peers)
  }
})

nodes('a peer measures its I/O on request, and one that fails or stalls is omitted', async () => {
  const peers = await startPeers(2)
  const [first, second] = peers as [TestPeer, TestPeer]
  introduce(peers)
  await meshed(peers)
  const measure = async (peer: number, windowMs: number) => [
    ...(await first.gossip.measureIo([peer], windowMs)),
  ]
  assert.equal(await measure(2, 9_000), [[2, { from: 2, windowMs: 9_000 }]])
  // This reply spans many frames of the connection.
  second.measure = async () => 'x'.repeat(2 ** 20)
  assert.is(`${(await measure(2, 9_000))[0]![1]}`.length, 2 ** 20)
  second.measure = () => Promise.reject(new Error('the data process is down'))
  assert.equal(await measure(2, 100), [])
  second.measure = () => new Promise(() => undefined)
  assert.equal(await measure(2, 100), [])
  assert.equal(await measure(3, 100), [])
  await stopAll(peers)
})

nodes('a peer that joins late receives earlier records', async () => {
  const peers = await startPeers(3)
  const [first, second, late] = peers as [TestPeer, TestPeer, TestPeer]
  introduce([first, second])
  await meshed([first, second])
  first.gossip.publishDigest(digestOf(1))
  for (const text of ['a', 'b', 'c']) second.gossip.publishEvent(eventOf(text))
  await eventually('the others have it', () => first.events.length === 3)
  // Connect only to the first peer, so that the second one's records must be forwarded.
  const members = peers.map(peer => peer.member)
  const [one, two, three] = members as [TestPeer['member'], TestPeer['member'], TestPeer['member']]
  first.gossip.update(members)
  late.gossip.update([one, { ...two, addresses: [] }, three])
  await eventually('digest and events', () => late.digests.size === 1 && late.events.length === 3)
  assert.equal([...late.events].sort(), ['a', 'b', 'c'])
  assert.is(late.connections(), 1)
  await stopAll(peers)
})

nodes('a disconnected peer catches up', async () => {
  const peers = await startPeers(3)
  const [first, second, third] = peers as [TestPeer, TestPeer, TestPeer]
  introduce(peers)
  await meshed(peers)
  first.gossip.publishDigest(digestOf(1))
  await eventually('the first digest', () => third.digests.get(1)?.sent_at_ms === 1)
  // Disconnect the third peer by removing it from the member lists of the others.
  introduce([first, second])
  await eventually('alone', () => third.connections() === 0)
  first.gossip.publishDigest(digestOf(2))
  first.gossip.publishEvent(eventOf('missed'))
  await eventually('the second peer received it', () => second.digests.get(1)?.sent_at_ms === 2)
  assert.is(third.digests.get(1)?.sent_at_ms, 1)
  introduce(peers)
  await eventually(
    'caught up',
    () => third.digests.get(1)?.sent_at_ms === 2 && third.events.includes('missed'),
  )
  await stopAll(peers)
})

nodes('a non-member is refused before any protocol runs, in both directions', async () => {
  const peers = await startPeers(3)
  const [first, second, outsider] = peers as [TestPeer, TestPeer, TestPeer]
  introduce([first, second])
  await meshed([first, second])
  first.gossip.publishDigest(digestOf(1))
  // The outsider lists the others as members, but they do not list it.
  const members = peers.map(peer => peer.member)
  outsider.gossip.update(members)
  const target = first.gossip.node!
  const address = `/ip4/127.0.0.1/tcp/${target.ports[0]}`
  for (let round = 0; round < 3; round++) {
    await outsider.gossip.node!.dial(target.peerId, [address]).catch(() => undefined)
    await assertThrows(() => outsider.gossip.node!.sync(target.peerId))
  }
  assert.is(outsider.digests.size, 0)
  assert.is(first.presenceOf(3), undefined)
  assert.equal(first.warnings, ['refused a gossip connection from a non-member'], 'once')
  await assertThrows(() =>
    first.gossip.node!.dial(outsider.gossip.node!.peerId, ['/ip4/127.0.0.1/tcp/9']),
  )
  await stopAll(peers)
})

nodes('a removed member is disconnected and forgotten', async () => {
  const peers = await startPeers(3)
  const [first, second, removed] = peers as [TestPeer, TestPeer, TestPeer]
  introduce(peers)
  await meshed(peers)
  removed.gossip.publishDigest(digestOf(3))
  await eventually('its digest', () => first.digests.has(3) && second.digests.has(3))
  introduce([first, second])
  await eventually('cut off', () => removed.connections() === 0)
  removed.gossip.publishEvent(eventOf('from outside'))
  first.gossip.publishEvent(eventOf('among us'))
  await eventually('the remaining peers still gossip', () => second.events.includes('among us'))
  assert.not(second.events.includes('from outside'))
  assert.not(removed.events.includes('among us'))
  assert.is(first.presenceOf(3), undefined)
  await stopAll(peers)
})

nodes('a peer that restarts with the same key is accepted again', async () => {
  const peers = await startPeers(3)
  const [first, second, third] = peers as [TestPeer, TestPeer, TestPeer]
  introduce(peers)
  await meshed(peers)
  third.gossip.publishDigest(digestOf(30))
  await eventually('its digest', () => first.digests.get(3)?.sent_at_ms === 30)
  const port = third.gossip.node!.ports[0]!
  await third.gossip.stop()
  await eventually('it announced its shutdown', () => first.presenceOf(3) === 'down')
  const again = new TestPeer(3, port)
  await again.gossip.start()
  introduce([first, second, again])
  again.gossip.publishDigest(digestOf(31))
  await eventually('up again', () => first.presenceOf(3) === 'up' && again.presenceOf(1) === 'up')
  await eventually('its new digest', () => second.digests.get(3)?.sent_at_ms === 31)
  await stopAll([first, second, again])
})

nodes('a silent peer becomes suspect, then down', async () => {
  const times = { digestMs: 100, downAfterMs: 600 }
  const peers = await startPeers(2, times)
  const [first, second] = peers as [TestPeer, TestPeer]
  introduce(peers)
  await meshed(peers)
  first.frozenAtMs = performance.now()
  // Drop the connection without a `leaving` digest, as a crash would.
  const { member } = first
  second.gossip.update([{ ...member, publicKey: 'ff'.repeat(32) }, second.member])
  await eventually('suspect', () => first.connections() === 0 && first.presenceOf(2) === 'suspect')
  first.frozenAtMs = undefined
  await eventually('down', () => first.presenceOf(2) === 'down')
  await stopAll(peers)
})

async function assertThrows(work: () => Promise<unknown>): Promise<void> {
  const isRefused = await work().then(
    () => false,
    () => true,
  )
  await sleep(1)
  assert.ok(isRefused)
}

nodes.run()
