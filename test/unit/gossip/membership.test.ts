// Tests dial scheduling, failure detection and address conversion, without a network.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { seededRandom } from '../../../src/common/random.ts'
import { concurrentDialsMax, sparseConnections } from '../../../src/gossip/limits.ts'
import {
  DialScheduler,
  dialBackoff,
  lowerIdDelayMs,
  stableConnectionMs,
} from '../../../src/gossip/membership/dial-scheduler.ts'
import {
  digestIntervalMs,
  FailureDetector,
  silenceMsMax,
} from '../../../src/gossip/membership/failure-detector.ts'
import { toMultiaddr } from '../../../src/gossip/membership/multiaddr.ts'

const test = suite('gossip membership')
const none = () => false

test('the higher ID dials at once, and the lower ID after a delay', () => {
  const members = [1, 2, 3]
  const scheduler = new DialScheduler(2, seededRandom(1))
  assert.equal(scheduler.due(members, none, 0), [1])
  assert.equal(scheduler.due(members, none, lowerIdDelayMs - 1), [])
  assert.equal(scheduler.due(members, none, lowerIdDelayMs), [3])
})

test('an unreachable peer is redialled indefinitely, with bounded backoff', () => {
  const scheduler = new DialScheduler(3, seededRandom(1))
  const dials: number[] = []
  for (let nowMs = 0; nowMs < 300_000; nowMs += 100) {
    if (scheduler.due([2, 3], none, nowMs).length === 0) continue
    dials.push(nowMs)
    scheduler.dialled(2, nowMs)
  }
  const gaps = dials.slice(1).map((at, index) => at - dials[index]!)
  assert.ok(gaps[0]! <= dialBackoff.firstMs * 1.25 + 100)
  assert.ok(gaps.every(gap => gap <= dialBackoff.maxMs * 1.25 + 100))
  assert.ok(gaps.at(-1)! >= dialBackoff.maxMs * 0.75)
  scheduler.resetBackoff(2, 300_000)
  assert.equal(scheduler.due([2, 3], none, 300_000), [2])
})

test('a short-lived connection counts as a failed dial, and a stable one does not', () => {
  const scheduler = new DialScheduler(3, seededRandom(1))
  scheduler.due([2, 3], none, 0)
  scheduler.connected(2, 10)
  scheduler.dialled(2, 11)
  scheduler.disconnected(2, 20)
  assert.equal(scheduler.due([2, 3], none, 21), [])
  scheduler.due([2, 3], none, 20_000)
  scheduler.connected(2, 20_000)
  scheduler.disconnected(2, 20_000 + stableConnectionMs)
  assert.equal(scheduler.due([2, 3], none, 20_000 + stableConnectionMs), [2])
})

test('in a large cluster a peer connects to a random subset', () => {
  const members = Array.from({ length: 300 }, (_, index) => index + 1)
  const chosen = [1, 2].map(seed => {
    const scheduler = new DialScheduler(1, seededRandom(seed))
    const open = new Set<number>()
    for (let nowMs = 0; nowMs < 20_000; nowMs += 500) {
      const due = scheduler.due(members, peer => open.has(peer), nowMs)
      assert.ok(due.length <= concurrentDialsMax)
      for (const peer of due) {
        scheduler.connected(peer, nowMs)
        open.add(peer)
      }
    }
    return open
  })
  for (const open of chosen) assert.is(open.size, sparseConnections)
  assert.ok([...chosen[0]!].some(peer => !chosen[1]!.has(peer)))
})

test('concurrent dials are limited, and removed members are not dialled', () => {
  const members = Array.from({ length: 50 }, (_, index) => index + 1)
  const scheduler = new DialScheduler(50, seededRandom(1))
  assert.is(scheduler.due(members, none, 0).length, concurrentDialsMax)
  assert.is(scheduler.due(members, none, 0).length, 0)
  scheduler.keepOnly(peer => peer === 50)
  assert.equal(scheduler.due([1, 50], none, 0), [1])
})

test('presence follows connection events and digests', () => {
  const detector = new FailureDetector(0)
  const at = (nowMs: number, isNeighbour = true) => detector.presence(2, nowMs, 1_000, isNeighbour)
  assert.is(at(999), 'unknown')
  assert.is(at(1_000), 'down')
  assert.is(at(1_000, false), 'unknown')
  detector.connected(2, 1_500)
  assert.is(at(2_499), 'up')
  assert.is(at(2_500), 'suspect', 'connected, and silent')
  detector.answered(2, 2_600)
  assert.is(at(2_601), 'up', 'it has answered a ping')
  detector.digestReceived(2, false, 3_000)
  assert.is(at(3_999), 'up')
  detector.disconnected(2, 3_500)
  assert.is(at(3_501), 'suspect')
  assert.is(at(3_501, false), 'up', 'digests are forwarded by other peers')
  assert.is(at(4_500), 'down')
  detector.digestReceived(2, false, 5_000)
  assert.is(at(5_001), 'suspect')
  detector.digestReceived(2, true, 5_100)
  assert.is(at(5_101), 'down', 'it announced its shutdown')
  detector.connected(2, 6_000)
  assert.is(at(6_001), 'up')
  detector.keepOnly(() => false)
  assert.is(detector.isConnected(2), false)
})

test('the digest interval and the silence timeout grow with the cluster', () => {
  assert.is(digestIntervalMs(2, 5_000), 5_000)
  assert.is(digestIntervalMs(10, 5_000), 20_000)
  assert.is(digestIntervalMs(1_000, 5_000), 300_000)
  assert.is(silenceMsMax(2, 10_000, 5_000), 10_000)
  assert.is(silenceMsMax(100, 10_000, 5_000), 60_000)
})

test('valid addresses convert to multiaddrs, and invalid ones are rejected', () => {
  assert.is(toMultiaddr('10.0.0.1:7441'), '/ip4/10.0.0.1/tcp/7441')
  assert.is(toMultiaddr('[2001:db8::1]:1'), '/ip6/2001:db8::1/tcp/1')
  assert.is(toMultiaddr('host-1.example:65535'), '/dns/host-1.example/tcp/65535')
  for (const text of ['', 'x', ':1', 'h:65536', 'h:', '[x]:1', 'a/b:1', '::1:5', 'h:1/p2p/x'])
    assert.is(toMultiaddr(text), undefined, text)
})

test.run()
