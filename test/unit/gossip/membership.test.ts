// Tests dial scheduling, failure detection and address conversion, without a network.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { seededRandom } from '../../../src/common/random.ts'
import { concurrentDialsMax, randomLinks } from '../../../src/gossip/limits.ts'
import {
  DialScheduler,
  dialBackoff,
  inRingOrder,
  lowerIdDelayMs,
  type Overlay,
  stableConnectionMs,
} from '../../../src/gossip/membership/dial-scheduler.ts'
import { FailureDetector } from '../../../src/gossip/membership/failure-detector.ts'
import { LinkTable, setupTimeoutMs } from '../../../src/gossip/membership/link-table.ts'
import { toMultiaddr } from '../../../src/gossip/membership/multiaddr.ts'
import { digestIntervalMs, timeoutsOf } from '../../../src/gossip/membership/timing.ts'
import { RecordError } from '../../../src/gossip/records/errors.ts'
import {
  ageRunsOf,
  decodeHeartbeat,
  encodeHeartbeat,
} from '../../../src/gossip/records/heartbeat-codec.ts'

const test = suite('gossip membership')
const idsUpTo = (count: number) => Array.from({ length: count }, (_, index) => index + 1)

function overlayOf(members: number[], isFullMesh = true): Overlay {
  return { members, isFullMesh, links: new LinkTable(), isDown: () => false }
}

test('the higher ID dials at once, and the lower ID after a delay', () => {
  const overlay = overlayOf([1, 2, 3])
  const scheduler = new DialScheduler(2, seededRandom(1))
  assert.equal(scheduler.due(overlay, 0), [1])
  assert.equal(scheduler.due(overlay, lowerIdDelayMs - 1), [])
  assert.equal(scheduler.due(overlay, lowerIdDelayMs), [3])
})

test('an unreachable peer is redialled indefinitely, with bounded backoff', () => {
  const overlay = overlayOf([2, 3])
  const scheduler = new DialScheduler(3, seededRandom(1))
  const dials: number[] = []
  for (let nowMs = 0; nowMs < 300_000; nowMs += 100) {
    if (scheduler.due(overlay, nowMs).length === 0) continue
    dials.push(nowMs)
    scheduler.dialled(2, nowMs)
  }
  const gaps = dials.slice(1).map((at, index) => at - dials[index]!)
  assert.ok(gaps[0]! <= dialBackoff.firstMs * 1.25 + 100)
  assert.ok(gaps.every(gap => gap <= dialBackoff.maxMs * 1.25 + 100))
  assert.ok(gaps.at(-1)! >= dialBackoff.maxMs * 0.75)
  scheduler.resetBackoff(2, 300_000)
  assert.equal(scheduler.due(overlay, 300_000), [2])
})

test('a short-lived connection counts as a failed dial, and a stable one does not', () => {
  const overlay = overlayOf([2, 3])
  const scheduler = new DialScheduler(3, seededRandom(1))
  scheduler.due(overlay, 0)
  scheduler.connected(2, 10)
  scheduler.dialled(2, 11)
  scheduler.disconnected(2, 20)
  assert.equal(scheduler.due(overlay, 21), [])
  scheduler.due(overlay, 20_000)
  scheduler.dialled(2, 20_000)
  scheduler.connected(2, 20_000)
  scheduler.disconnected(2, 20_000 + stableConnectionMs)
  assert.equal(scheduler.due(overlay, 20_000 + stableConnectionMs), [2])
})

test('among 1,000 peers, each keeps its successor, and replaces all its other links', () => {
  const chosen = [1, 1_000].map(self => {
    const overlay = overlayOf(idsUpTo(1_000), false)
    const { links } = overlay
    const scheduler = new DialScheduler(self, seededRandom(self))
    const linksAt = new Map<number, number[]>()
    for (let nowMs = 0; nowMs <= 720_000; nowMs += 1_000) {
      const due = scheduler.due(overlay, nowMs)
      assert.ok(due.length <= concurrentDialsMax)
      for (const peer of due) {
        links.opened(peer, true, nowMs)
        links.delivered(peer, nowMs)
        scheduler.dialled(peer, nowMs)
      }
      for (const peer of scheduler.surplus(overlay, nowMs)) links.closed(peer)
      if (nowMs >= 5_000) assert.is(links.open.size, randomLinks + 1)
      linksAt.set(nowMs, links.connected())
    }
    const kept = linksAt.get(5_000)!.filter(peer => links.open.has(peer))
    assert.equal(kept, [(self % 1_000) + 1])
    return links.connected()
  })
  assert.ok(chosen[0]!.some(peer => !chosen[1]!.includes(peer)))
})

test('among 1,000 members that refuse connections, a peer dials only a few per second', () => {
  const overlay = overlayOf(idsUpTo(1_000), false)
  const scheduler = new DialScheduler(1, seededRandom(1))
  let dials = 0
  for (let nowMs = 0; nowMs < 10_000; nowMs += 10)
    for (const peer of scheduler.due(overlay, nowMs)) {
      scheduler.dialled(peer, nowMs)
      dials++
    }
  assert.ok(dials >= 50 && dials <= 200, `${dials} dials in 10 s`)
})

test('the ring passes over members that are down, but the next one is still dialled', () => {
  const overlay = { ...overlayOf(idsUpTo(200), false), isDown: (peer: number) => peer < 4 }
  const due = new DialScheduler(200, seededRandom(1)).due(overlay, 0)
  assert.equal(due.filter(peer => peer <= 4).sort(), [1, 4])
  assert.equal(inRingOrder([10, 2, 7, 5, 1], 5), [7, 10, 1, 2])
})

test('concurrent dials are limited, and removed members are not dialled', () => {
  const overlay = overlayOf(idsUpTo(50))
  const scheduler = new DialScheduler(50, seededRandom(1))
  const first = scheduler.due(overlay, 0)
  assert.is(first.length, concurrentDialsMax)
  assert.is(scheduler.due(overlay, 0).length, 0)
  for (const peer of first) scheduler.dialled(peer, 0)
  scheduler.keepOnly(peer => peer === 50)
  assert.equal(scheduler.due(overlayOf([1, 50]), 0), [1])
})

test('a link that delivers nothing is closed, after a probe if it has ever delivered', () => {
  const links = new LinkTable()
  const review = (nowMs: number) => links.review(20_000, () => true, nowMs)
  for (const peer of [1, 2, 3]) links.opened(peer, true, 0)
  assert.equal([links.delivered(1, 0), links.delivered(1, 0)], [true, false])
  links.delivered(2, 0)
  assert.equal(links.connected(), [1, 2])
  assert.equal(review(setupTimeoutMs - 1), { probe: [], close: [] })
  assert.equal(review(setupTimeoutMs), { probe: [], close: [3] })
  links.closed(3)
  assert.equal(review(90_000), { probe: [1, 2], close: [] })
  links.delivered(1, 94_000)
  assert.equal(review(94_999), { probe: [], close: [] })
  assert.equal(review(95_000), { probe: [], close: [2] })
  assert.equal(links.review(20_000, peer => peer !== 1, 95_000).close, [1, 2])
})

test('presence follows connection events and digests', () => {
  const detector = new FailureDetector()
  detector.track([2], 0)
  const timeouts = { usesHeartbeats: false, memberMs: 1_000, linkMs: 1_000 }
  const at = (nowMs: number, isExpected = true) => detector.presence(2, nowMs, timeouts, isExpected)
  assert.is(at(999), 'unknown')
  assert.is(at(1_000), 'down')
  assert.is(at(1_000, false), 'unknown')
  detector.connected(2, 1_500)
  assert.is(at(2_499), 'up')
  assert.is(at(2_500), 'suspect', 'connected, and silent')
  detector.wasAlive(2, 2_600)
  assert.is(at(2_601), 'up', 'it has answered a probe')
  detector.digestReceived(2, false, 3_000)
  assert.is(at(3_999), 'up')
  detector.disconnected(2, 3_500, timeouts)
  assert.is(at(3_501), 'suspect')
  assert.is(at(3_501, false), 'up', 'digests are forwarded by other peers')
  assert.is(at(4_500), 'down')
  detector.digestReceived(2, false, 5_000)
  assert.is(at(5_001), 'suspect')
  detector.digestReceived(2, true, 5_100)
  assert.is(at(5_101), 'down', 'it announced its shutdown')
  detector.connected(2, 6_000)
  assert.is(at(6_001), 'up')
  detector.track([], 7_000)
  detector.track([2], 7_000)
  assert.is(at(7_999), 'unknown', 'a new member has the whole timeout')
})

test('with heartbeats, presence follows the ages, which a pause of this peer does not raise', () => {
  const detector = new FailureDetector()
  detector.track([2], 0)
  const timeouts = timeoutsOf(1_000, { digestMs: 10_000, syncMs: 1, downAfterMs: 20_000 }, false)
  const at = (nowMs: number) => detector.presence(2, nowMs, timeouts, true)
  detector.wasAlive(2, 1_000)
  detector.digestReceived(2, false, 40_000)
  assert.equal([at(50_999), at(51_000)], ['up', 'down'], 'a sync also delivers old digests')
  detector.digestReceived(2, true, 60_000)
  detector.wasAlive(2, 60_500)
  assert.is(at(61_000), 'down', 'that was its shutdown')
  detector.wasAlive(2, 70_000)
  assert.is(at(71_000), 'up', 'it has restarted')
  detector.tick(71_000)
  detector.tick(200_000)
  assert.equal([at(200_000), at(230_000)], ['up', 'down'])
})

test('the digest interval and the timeouts grow with the cluster', () => {
  const times = { digestMs: 5_000, syncMs: 30_000, downAfterMs: 10_000 }
  assert.is(digestIntervalMs(2, 5_000, false), 5_000)
  assert.is(digestIntervalMs(10, 5_000, false), 20_000)
  assert.is(digestIntervalMs(1_000, 5_000, false), 2_000_000)
  assert.is(digestIntervalMs(1_000, 5_000, true), 300_000, 'release 3.0 expects no longer one')
  assert.is(timeoutsOf(2, times, false).memberMs, 10_000)
  assert.is(timeoutsOf(100, times, false).memberMs, 45_000)
  assert.is(timeoutsOf(100, times, false).linkMs, 35_000)
  assert.is(timeoutsOf(1_000, times, false).memberMs, 50_000)
  assert.is(timeoutsOf(1_000, times, true).memberMs, 600_000)
  assert.is(timeoutsOf(1_000, { ...times, downAfterMs: 90_000 }, false).memberMs, 90_000)
})

test('a heartbeat carries the ages of any peer IDs, and a malformed one is refused', () => {
  const runs = ageRunsOf([1, 2, 3, 7, 2 ** 40], peer => peer % 256)
  assert.equal(
    runs.map(({ first, ages }) => `${first}: ${ages}`),
    ['1: 1,2,3', '7: 7', `${2 ** 40}: 0`],
  )
  const message = encodeHeartbeat({ probed: [7], runs }, '00'.repeat(8))
  const decoded = decodeHeartbeat(message)
  assert.equal(decoded.probed, [7])
  assert.equal(
    decoded.runs.map(({ first, ages }) => ({ first, ages: Uint8Array.from(ages) })),
    runs,
  )
  const isRefusal = (thrown: unknown) => thrown instanceof RecordError
  for (let length = 0; length < message.length; length++)
    assert.throws(() => decodeHeartbeat(message.subarray(0, length)), isRefusal)
  const huge = ageRunsOf(idsUpTo(300_000), () => 0)
  const bomb = encodeHeartbeat({ probed: [], runs: huge }, '00'.repeat(8))
  assert.throws(() => decodeHeartbeat(bomb), /too long/)
})

test('valid addresses convert to multiaddrs, and invalid ones are rejected', () => {
  assert.is(toMultiaddr('10.0.0.1:7441'), '/ip4/10.0.0.1/tcp/7441')
  assert.is(toMultiaddr('[2001:db8::1]:1'), '/ip6/2001:db8::1/tcp/1')
  assert.is(toMultiaddr('host-1.example:65535'), '/dns/host-1.example/tcp/65535')
  for (const text of ['', 'x', ':1', 'h:65536', 'h:', '[x]:1', 'a/b:1', '::1:5', 'h:1/p2p/x'])
    assert.is(toMultiaddr(text), undefined, text)
})

test.run()
