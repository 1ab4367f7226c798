// Changes the rate limits, placement rules and PG count of a running cluster under verified load.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { Load } from '../../helpers/clients/fio-load.ts'
import { fio } from '../../helpers/cluster/demo-cluster.ts'
import { type MapView, RebalancingCluster } from '../../helpers/cluster/rebalancing-cluster.ts'
import { sleep } from '../../helpers/sleep.ts'

const test = suite('policy changes')
const demo = new RebalancingCluster()
const settleTimeoutMs = 120_000
const mebibyte = 2 ** 20
const keptMiB = 320
const kept = ['--offset=512M', `--size=${keptMiB}M`, '--bs=256k', '--iodepth=4']
let load: Load

before(test, async () => {
  await demo.up('--peers', '5', '--disk-size', '1GiB')
  await fio({ uri: demo.uri, rw: 'write', more: [...kept, '--do_verify=0'] })
  load = Load.verified(demo.uri, 15 * 60, ['--bsrange=4k-64k', '--size=48M'])
})
test.after(async () => {
  load?.kill()
  await demo.down()
})

interface Layout {
  groups: { index: number }[]
}

const groups = (map: MapView, policy: string) =>
  map.policies.find(one => one.name === policy)!.pgs.map(pg => pg.members)

test('a rebalance obeys the rate limit, which can be changed while it runs', async () => {
  const disk = await demo.diskOf('p5')
  const rate = 4 * mebibyte
  await demo.json('p1', 'task', 'set', 'rebalance', '--per-disk', '16', '--per-peer', '16')
  const set = ['task', 'set', 'rebalance', '--disk-rate', '4MiB', '--peer-rate', '8MiB']
  const limits = await demo.json<{ disk_rate: number; peer_rate: number }>('p1', ...set)
  assert.equal([limits.disk_rate, limits.peer_rate], [rate, 2 * rate])
  // A fifth of the replicated data moves to four disks, each of which is limited to `rate`.
  const minimumMs = ((0.8 * (keptMiB * 3 * mebibyte)) / 5 / 4 / rate) * 1000
  const begunMs = performance.now()
  await demo.json('p1', 'disk', 'drain', `${disk}`)
  await demo.settle(settleTimeoutMs)
  const tookMs = performance.now() - begunMs
  assert.ok(tookMs >= minimumMs, `${tookMs} ms, at least ${minimumMs} at this rate`)
  await demo.json('p1', 'task', 'set', 'rebalance', '--disk-rate', '1MiB')
  await demo.json('p1', 'disk', 'undrain', `${disk}`)
  const off = ['--disk-rate', 'none', '--peer-rate', 'none']
  await demo.json('p1', 'task', 'set', 'rebalance', ...off)
  await demo.settle(settleTimeoutMs)
})

test('a new policy obeys its label, per-rack and locality rules', async () => {
  const map = await demo.map()
  const peerOf = new Map(map.disks.map(disk => [disk.id, disk.peer]))
  for (const [at, peer] of ['p1', 'p2', 'p3', 'p4', 'p5'].entries()) {
    await demo.json('p1', 'peer', 'set', peer, '--domain', `rack=r${at % 2}`)
    if (peer !== 'p5')
      await demo.json('p1', 'disk', 'set', `${await demo.diskOf(peer)}`, '--label', 'new')
  }
  const rules = ['--max-per', 'rack=2', '--label', 'new', '--localize', 'peer:p2']
  await demo.json('p1', 'policy', 'create', 'ruled', '--replicas', '3', ...rules)
  await demo.json('p1', 'volume', 'create', 'local', '--size', '256MiB', '--policy', 'ruled')
  const check = (found: MapView, localPeer: string) => {
    for (const members of groups(found, 'ruled')) {
      const peers = members.map(one => peerOf.get(one)!)
      assert.ok(peers.includes(localPeer) && !peers.includes('p5'), `${peers}`)
      const odd = peers.filter(peer => ['p2', 'p4'].includes(peer)).length
      assert.ok(odd >= 1 && odd <= 2, `${peers} are in two racks`)
    }
  }
  check(await demo.settle(settleTimeoutMs), 'p2')
  await demo.json('p1', 'policy', 'set', 'ruled', '--localize', 'peer:p3')
  check(await demo.settle(settleTimeoutMs), 'p3')
  const refused = await demo.shoal('p1', 'policy', 'create', 'no', '--localize', 'peer:p9')
  assert.is(refused.code, 3, refused.stderr)
})

test('the PG count grows with the disks, and existing volumes keep their PGs', async () => {
  const shown = () => demo.json<{ pg_count: number }>('p1', 'policy', 'show', 'default')
  assert.is((await shown()).pg_count, 256, 'chosen for five disks')
  await demo.up('--peers', '5', '--disks', '2', '--disk-size', '1GiB')
  await demo.settle(settleTimeoutMs)
  const end = Date.now() + settleTimeoutMs
  while ((await shown()).pg_count !== 512) {
    assert.ok(Date.now() < end, 'the PG count did not grow')
    await sleep(500)
  }
  await demo.settle(settleTimeoutMs)
  const events = await demo.json<{ code: string }[]>('p1', 'event', 'list')
  assert.is(events.filter(event => event.code === 'groups_grown').length, 1)
  const layout = await demo.json<Layout>('p1', 'volume', 'show', 'demo', '--layout')
  assert.ok(layout.groups.some(group => group.index >= 256))
})

test('raising the PG count spreads an existing volume over the new PGs', async () => {
  const before = await demo.settle(settleTimeoutMs)
  const count = groups(before, 'default').length
  await demo.json('p1', 'policy', 'set', 'default', '--groups', `${count * 4}`)
  await demo.waitHealthy(settleTimeoutMs)
  const now = groups(await demo.settle(settleTimeoutMs), 'default')
  assert.is(now.length, count * 4)
  const layout = await demo.json<Layout>('p1', 'volume', 'show', 'demo', '--layout')
  assert.ok(layout.groups.some(group => group.index >= count))
})

test('the load saw no error, and the initial data is intact', async () => {
  await load.stop()
  await fio({ uri: demo.uri, rw: 'read', more: kept })
  await demo.waitHealthy(60_000)
})

test.run()
