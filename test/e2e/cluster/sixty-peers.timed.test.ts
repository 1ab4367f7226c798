// Forms a cluster of 60 real peers, and restarts one of them under a verified load. The peers need about
// 12 GiB of memory. SHOAL_TEST_PEERS selects another size, of at least six.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { apiOf, createVolume } from '../../helpers/cluster/api.ts'
import { DemoCluster, fio } from '../../helpers/cluster/demo-cluster.ts'
import { growTo, waitUntilSettled } from '../../helpers/cluster/large-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const size = Number(process.env.SHOAL_TEST_PEERS ?? 60)
const test = suite(`${size} peers`)
const demo = new DemoCluster()
const api = () => apiOf(demo.peer('p1').server)
let created = 0

before(test, () => growTo(demo, size, 15))
test.after(() => demo.down())

/** Makes changes until one of them has reached every peer without a poll. */
async function assertSpreadByGossip(): Promise<void> {
  let last = ''
  const hasSpread = await poll(hangGuardMs, 1_000, async () => {
    const peers = await api().call('peer.list', { query: { changes: true } })
    last = JSON.stringify(peers.map(peer => [peer.name, peer.newest_change]))
    const indexes = new Set(peers.map(peer => peer.newest_change?.index))
    const isExpected = peers.every(
      peer => peer.newest_change?.source === (peer.is_voter ? 'raft' : 'gossip'),
    )
    if (indexes.size === 1 && isExpected) return true
    await createVolume(api(), `v${++created}`, 2 ** 20)
    return undefined
  })
  assert.ok(hasSpread, last)
}

/** Returns the subjects of all evictions, such as `disk 7` or `peer p7`. */
async function evictions(): Promise<string[]> {
  const events = await api().call('event.list')
  return events.filter(event => event.code === 'member_removed').map(event => event.subject)
}

test('every peer is up, and learns of changes by gossip unless it votes', async () => {
  const peers = await api().call('peer.list')
  assert.is(peers.filter(peer => peer.state === 'up').length, size)
  assert.equal(await evictions(), [])
  await assertSpreadByGossip()
})

test('the crash and the return of a peer evict no other', async () => {
  const peers = await api().call('peer.list')
  const { name } = peers.findLast(peer => !peer.is_voter)!
  const disk = (await api().call('disk.list')).find(one => one.peer === name)!
  // The blocks are far apart, so that every disk receives some.
  const more = ['--bs=4k', '--size=1G', '--io_size=16M', '--iodepth=8']
  const load = () => fio({ uri: demo.uri, rw: 'randwrite', more })
  await demo.killAtOnce(name)
  await load()
  await Promise.all([demo.act('start', name), load()])
  await waitUntilSettled(demo)
  const isOwn = (subject: string) => subject === `disk ${disk.id}` || subject === `peer ${name}`
  const evicted = await evictions()
  assert.ok(evicted.length > 0 && evicted.every(isOwn), evicted.join())
  await assertSpreadByGossip()
})

test.run()
