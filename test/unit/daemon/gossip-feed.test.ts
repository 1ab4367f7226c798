// Tests what a peer publishes by gossip, and when.

import { pino } from 'pino'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { Loops } from '../../../src/common/loop.ts'
import { seededRandom } from '../../../src/common/random.ts'
import { GossipFeed, gossipViewOf } from '../../../src/daemon/gossip/feed.ts'
import { type Digest, type Gossip, noGossip } from '../../../src/daemon/gossip/port.ts'
import { PeerState } from '../../../src/daemon/peer-state.ts'
import type { DataPort } from '../../../src/data/client.ts'
import { ClusterPort } from '../../../src/data/cluster-port.ts'
import type { LocalDisk } from '../../../src/data/protocol.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'

const feed = suite('gossip feed')

function makeFeed(used: { bytes: number; scrub?: LocalDisk['scrub'] }) {
  const clock = new SteppedClock()
  const state = threePeers()
  const stats = () => ({ used_bytes: used.bytes, write_us: 321, writable_bytes: 512 })
  const answers: Record<string, () => unknown> = {
    'state.get': () => state,
    'net.paths': () => [],
    'cache.get': () => null,
    'disk.list': () => [
      { disk_id: 1, path: '/srv/disk1', state: 'open', stats: stats(), scrub: used.scrub ?? null },
    ],
  }
  const data = { request: async (method: string) => answers[method]!() } as unknown as DataPort
  const cluster = new ClusterPort(data, { clock, random: seededRandom(1) })
  const peer = new PeerState(clock)
  const digests: Digest[] = []
  const views: unknown[] = []
  const gossip: Gossip = {
    ...noGossip,
    update: view => views.push(view),
    publishDigest: digest => digests.push(digest),
  }
  const loops = new Loops(clock, pino({ level: 'silent' }))
  const gossipFeed = new GossipFeed({ gossip, cluster, peer, clock, loops, digestMs: 5_000 })
  peer.onChange(() => gossipFeed.wake())
  const hello = { protocol: 1, version: '0.1.0', pid: 1, started_at_ms: 1, cluster_id: 'x' }
  return { clock, state, cluster, peer, digests, views, hello, loops }
}

feed('publishes nothing before joining, and a digest per interval afterwards', async () => {
  const { clock, peer, digests, views, loops, hello } = makeFeed({ bytes: 10 })
  peer.connected({ ...hello, peer_id: null })
  await clock.pass(6_000)
  assert.equal(views[0], null)
  assert.is(digests.length, 0)
  peer.joined(1)
  await clock.pass(1_200)
  assert.is(digests.length, 1)
  assert.equal(digests[0]!.disks, [
    {
      id: 1,
      size_bytes: 2 ** 31,
      used_bytes: 10,
      free_bytes: 512,
      state: 'open',
      write_us: 321,
      full: 'data',
    },
  ])
  await clock.pass(12_500)
  assert.is(digests.length, 3)
  loops.stop()
  await clock.pass(10_000)
  assert.is(digests.length, 3)
})

feed('publishes changes promptly, coalesces bursts, and ignores small changes', async () => {
  const used = { bytes: 0 }
  const { clock, state, cluster, peer, digests, loops, hello } = makeFeed(used)
  peer.connected({ ...hello, peer_id: 1 })
  await clock.pass(1_500)
  assert.is(digests.length, 1)
  used.bytes = 2 ** 31 / 1000
  peer.changed()
  await clock.pass(1_200)
  assert.is(digests.length, 1, 'a thousandth of the disk')
  state.map_epoch = 2
  cluster.invalidate()
  peer.changed()
  await clock.pass(1_200)
  assert.is(digests.length, 1, 'the log carries a new map epoch')
  used.bytes = 2 ** 30
  cluster.invalidate()
  for (let change = 0; change < 10; change++) peer.changed()
  await clock.pass(1_200)
  assert.is(digests.length, 2)
  assert.is(digests[1]!.map_epoch, 2)
  loops.stop()
})

feed('publishes a change of usage within two seconds, although no event announces it', async () => {
  const used = { bytes: 0 }
  const { clock, peer, digests, views, loops, hello } = makeFeed(used)
  peer.connected({ ...hello, peer_id: 1 })
  await clock.pass(500)
  used.bytes = 2 ** 30
  await clock.pass(2_000)
  assert.is(digests.at(-1)!.disks[0]!.used_bytes, 2 ** 30)
  assert.is(views.length, 1, 'a sample does not rebuild the member list')
  loops.stop()
})

feed('among 28 members, publishes a growing usage every ten seconds', async () => {
  const used = { bytes: 0 }
  const { clock, state, peer, digests, loops, hello } = makeFeed(used)
  while (state.peers.length < 28)
    state.peers.push({ ...state.peers[0]!, id: state.peers.length + 1 })
  peer.connected({ ...hello, peer_id: 1 })
  for (let second = 0; second < 25; second++) {
    used.bytes += 2 ** 31 / 50
    await clock.pass(1_000)
  }
  assert.is(digests.length, 3)
  loops.stop()
})

feed('peers that are out do not lengthen the interval, and only level 6 does', async () => {
  const digestsInTenMinutes = async (level: number, others: 'in' | 'out') => {
    const { clock, state, peer, digests, loops, hello } = makeFeed({ bytes: 10 })
    state.level = level
    while (state.peers.length < 200)
      state.peers.push({ ...state.peers[0]!, id: state.peers.length + 1, state: others })
    peer.connected({ ...hello, peer_id: 1 })
    await clock.pass(600_000)
    loops.stop()
    assert.is(gossipViewOf(state, 1)!.hasOldPeers, level < 6)
    return digests.length
  }
  assert.is(await digestsInTenMinutes(6, 'in'), 2)
  assert.ok((await digestsInTenMinutes(5, 'in')) >= 10)
  assert.ok((await digestsInTenMinutes(6, 'out')) >= 100)
})

feed('publishes the start of a scrub, each percent of progress, and its end', async () => {
  const used: { bytes: number; scrub?: LocalDisk['scrub'] } = { bytes: 10 }
  const { clock, peer, digests, loops, hello } = makeFeed(used)
  peer.connected({ ...hello, peer_id: 1 })
  await clock.pass(1_500)
  const published = async (done: number | null) => {
    const rest = { order: 4, total: 1_000, bad_blocks: 0, eta_s: 3 }
    used.scrub = done === null ? null : { done, ...rest }
    const before = digests.length
    peer.changed()
    await clock.pass(1_200)
    return digests.length === before ? null : digests.at(-1)!.scrubs
  }
  const line = { disk: 1, order: 4, total: 1_000, eta_s: 3 }
  assert.equal(await published(5), [{ ...line, done: 5 }])
  assert.is(await published(9), null)
  assert.equal(await published(10), [{ ...line, done: 10 }])
  assert.equal(await published(null), [])
  loops.stop()
})

feed('publishes the failure of a background task, and its end', async () => {
  const { clock, peer, digests, loops, hello } = makeFeed({ bytes: 10 })
  peer.connected({ ...hello, peer_id: 1 })
  await clock.pass(500)
  await loops.attempt('work', () => Promise.reject(new Error('a bug')))
  await clock.pass(2_000)
  assert.equal(digests.at(-1)!.failures, [{ task: 'work', message: 'a bug' }])
  await loops.attempt('work', () => null)
  await clock.pass(2_000)
  assert.is(digests.at(-1)!.failures, undefined)
  loops.stop()
})

feed('drops the digest of a removed peer', async () => {
  const { clock, state, cluster, peer, digests, loops, hello } = makeFeed({ bytes: 10 })
  peer.connected({ ...hello, peer_id: 1 })
  await clock.pass(1_500)
  for (const from of [2, 3])
    peer.recordDigest(from, { ...digests[0]!, disks: [{ ...digests[0]!.disks[0]!, id: from }] })
  state.peers = state.peers.filter(one => one.id !== 2)
  cluster.invalidate()
  peer.changed()
  await clock.pass(1_200)
  assert.equal([...peer.reports().byDisk(disk => disk.used_bytes)], [[3, 10]])
  loops.stop()
})

feed('the gossip view excludes out peers, and is null for a non-member', () => {
  const state = threePeers()
  state.peers[0]!.addresses.push({ role: 'gossip', address: '10.0.0.1:7441' })
  state.peers[1]!.state = 'out'
  state.peers[2]!.state = 'down'
  const view = gossipViewOf(state, 1)!
  assert.equal(
    view.members.map(member => [member.peer, member.addresses]),
    [
      [1, ['10.0.0.1:7441']],
      [3, []],
    ],
  )
  assert.is(gossipViewOf(state, 2), null)
})

feed('a restricted client is no member of gossip', () => {
  const state = threePeers()
  state.peers[1]!.grants = []
  assert.equal(
    gossipViewOf(state, 1)!.members.map(member => member.peer),
    [1, 3],
  )
  assert.is(gossipViewOf(state, 2), null)
})

feed.run()
