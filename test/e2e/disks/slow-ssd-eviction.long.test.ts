// A solid-state disk at fifty times its usual time, which is still some milliseconds only: it is put out,
// and its volume is as fast as before.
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
import { needRoot } from '../../helpers/require-root.ts'
import { sleep } from '../../helpers/sleep.ts'

const limitMs = 120_000

needRoot('a network namespace for each peer')
const slow = suite('fast disk that became slow')
const net = new NetCluster({ peers: 3, diskClass: 'nvme' })
let disk: FaultyDisk | undefined
before(slow, async () => {
  await net.up()
  await net.stop('p3')
  disk = await FaultyDisk.over(join(peerPaths(net.peer('p3').dir).diskDir, 'disk1'))
  await net.start('p3')
  await net.waitHealthy(limitMs)
})
slow.after(async () => {
  await net.kill('p3')
  await disk?.end()
  await net.down()
})

slow('is put out, held back while it lasts, and comes back', async () => {
  const { api } = net.peer('p1')
  const body = { name: 'v0', size: 2 ** 26, policy: 'default', block_size: 4096 } as const
  await api.call('volume.create', { body })
  const { uri } = await exportAt(api, 'v0', { limitMs })
  const usual = await Load.writes(uri, 15).latency()
  assert.equal(await net.outOfSync('v0', 'p1'), [], 'as long as it is sound')
  const load = Load.writes(uri, 600)
  await sleep(1_000)
  const { write_us } = (await net.peer('p3').api.call('disk.list')).find(one => one.peer === 'p3')!
  const begun = Date.now()
  disk!.limit(Math.round(1e6 / (50 * write_us!)))
  const isOut = async () => (await net.outOfSync('v0', 'p1')).includes('p3') || undefined
  assert.ok(await poll(30_000, 20, isOut), 'it is not put out')
  const outMs = Date.now() - begun
  await load.stop()
  const after = await Load.writes(uri, 60).latency()
  console.log(`      usual ${write_us} us, out after ${outMs} ms`)
  console.log(`      p99 ${usual.p99Ms} ms before, ${after.p99Ms} ms in the minute after`)
  assert.equal(await net.outOfSync('v0', 'p1').then(out => out.filter(name => name !== 'p3')), [])
  const events = await api.call('event.list', { query: {} })
  const holds = events.filter(event => event.code === 'disk_slow').length
  assert.ok(holds >= 3, `each time that it is tried again it is found out: ${holds} times`)
  disk!.limit(0)
  await net.waitHealthy(limitMs)
})

slow.run()
