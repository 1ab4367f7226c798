// An SSD slows down to fifty times its baseline latency, which is still only a few milliseconds. It
// must be evicted, so that its volume regains its speed.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { Load } from '../../helpers/clients/fio-load.ts'
import { exportAt } from '../../helpers/cluster/api.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { FaultyDisk } from '../../helpers/faults/faulty-disk.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { sleep } from '../../helpers/sleep.ts'

const limitMs = 120_000

requireRoot('a network namespace for each peer')
const test = suite('slow SSD')
const net = new NetCluster({ peers: 3, diskClass: 'nvme' })
let disk: FaultyDisk | undefined
before(test, async () => {
  await net.up()
  await net.stop('p3')
  disk = await FaultyDisk.over(join(peerPaths(net.peer('p3').dir).diskDir, 'disk1'))
  await net.start('p3')
  await net.waitHealthy(limitMs)
})
test.after(async () => {
  await net.kill('p3')
  await disk?.end()
  await net.down()
})

test('a slow SSD is evicted after every rejoin until it is fast again', async () => {
  const { api } = net.peer('p1')
  const body = { name: 'v0', size: 2 ** 26, policy: 'default', block_size: 4096 } as const
  await api.call('volume.create', { body })
  const { uri } = await exportAt(api, 'v0', { limitMs })
  const baseline = await Load.writes(uri, 15).latency()
  assert.equal(await net.outOfSync('v0', 'p1'), [], 'a healthy disk stays in sync')
  const load = Load.writes(uri, 600)
  await sleep(1_000)
  const { write_us } = (await net.peer('p3').api.call('disk.list')).find(one => one.peer === 'p3')!
  const startedAt = Date.now()
  disk!.limit(Math.round(1e6 / (50 * write_us!)))
  const isOut = async () => (await net.outOfSync('v0', 'p1')).includes('p3') || undefined
  assert.ok(await poll(30_000, 20, isOut), 'the disk was not evicted')
  const outMs = Date.now() - startedAt
  await load.stop()
  const after = await Load.writes(uri, 60).latency()
  console.log(`      baseline ${write_us} us, out after ${outMs} ms`)
  console.log(`      p99 ${baseline.p99Ms} ms before, ${after.p99Ms} ms in the minute after`)
  assert.equal(await net.outOfSync('v0', 'p1').then(out => out.filter(name => name !== 'p3')), [])
  const events = await api.call('event.list', { query: {} })
  const evictions = events.filter(event => event.code === 'disk_slow').length
  assert.ok(evictions >= 3, `the disk was evicted only ${evictions} times`)
  disk!.limit(0)
  await net.waitHealthy(limitMs)
})

test.run()
