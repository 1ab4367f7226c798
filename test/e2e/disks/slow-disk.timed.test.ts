// A disk writes much more slowly than the others of its class. Status must name it and suggest a
// lower weight.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { fio, type StatusResult } from '../../helpers/cluster/demo-cluster.ts'
import { membersByDisk, RebalancingCluster } from '../../helpers/cluster/rebalancing-cluster.ts'
import { FaultyDisk } from '../../helpers/faults/faulty-disk.ts'
import { sleep } from '../../helpers/sleep.ts'

interface Disk {
  id: number
  peer: string
  path: string
  weight: number
  write_us: number | null
}

const test = suite('slow disk, long')
const demo = new RebalancingCluster()
const restMs = 120_000
/** At this rate, each queued write takes tens of milliseconds. */
const iopsMax = 30
let disk: FaultyDisk | undefined

before(test, async () => {
  await demo.up('--peers', '5', '--disk-size', '2GiB')
})
test.after(async () => {
  await demo.down()
  await disk?.end()
})

const disks = () => demo.json<Disk[]>('p1', 'disk', 'list')

test('every peer reports the write latency of its disk', async () => {
  const more = ['--size=64M', '--bs=4k', '--iodepth=4', '--number_ios=6000']
  await fio({ uri: demo.uri, rw: 'randwrite', more })
  const end = Date.now() + restMs
  while ((await disks()).some(one => one.write_us === null)) {
    assert.ok(Date.now() < end, 'some latencies were not reported')
    await sleep(500)
  }
  assert.is((await demo.status()).health, 'ok')
})

test('status names a slow disk, and halving its weight halves its share', async () => {
  const found = (await disks()).find(one => one.peer === 'p5')!
  await demo.act('stop', 'p5')
  disk = await FaultyDisk.over(found.path, [], iopsMax)
  await demo.act('start', 'p5')
  const more = ['--size=64M', '--bs=4k', '--iodepth=2', '--time_based=1', '--runtime=20']
  await fio({ uri: demo.uri, rw: 'randwrite', more })
  const slowOnes = (status: StatusResult) =>
    status.reasons.filter(one => one.code === 'disk_slower_than_class')
  // The advice is to keep the disk while it is being resynced.
  const isReported = (one: StatusResult) => slowOnes(one).length > 0 && one.volumes.degraded === 0
  const status = await demo.waitFor('a warning', isReported, restMs)
  const half = Math.floor(found.weight / 2)
  const [reason, ...others] = slowOnes(status)
  assert.equal(others, [])
  assert.match(reason!.next, `shoal disk set ${found.id} --weight ${half};`)
  await demo.json('p1', 'disk', 'set', `${found.id}`, '--weight', `${half}`)
  const counts = membersByDisk(await demo.settle(restMs, 2))
  const total = [...counts.values()].reduce((sum, count) => sum + count, 0)
  const share = (total * half) / (4 * found.weight + half)
  assert.ok(Math.abs(counts.get(found.id)! - share) < 1, `${counts.get(found.id)} of ${share}`)
})

test.run()
