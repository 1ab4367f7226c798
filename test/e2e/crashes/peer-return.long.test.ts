// Peers return after a crash while a client is running: all three in each of the six orders, one
// without its disk, and two with wall clocks that are off by a day.
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { retry } from '../../helpers/cluster/api.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { WallClock } from '../../helpers/faults/wall-clock.ts'
import { PartitionHarness } from '../../helpers/scenarios/partition-harness.ts'
import { orders } from '../../helpers/scenarios/return-orders.ts'
import { sampled } from '../../helpers/size.ts'
import { sleep } from '../../helpers/sleep.ts'
import { until } from '../../helpers/until.ts'

const limitMs = 180_000

const test = suite('peer return')
const net = new NetCluster({ peers: 3 })
const harness = new PartitionHarness(net)
before(test, async () => {
  await net.up()
  await harness.addClient('v0', 4_000)
  await net.waitHealthy(limitMs)
})
test.after(() => net.down())

async function stopAndVerify(): Promise<void> {
  await harness.waitForReplies(100)
  await net.waitHealthy(limitMs)
  await Promise.all(harness.clients.map(client => client.stop()))
  const { operations, unknown } = await harness.history.expectLinearizable()
  console.log(`      ${operations} operations, ${unknown} unknown`)
}

function startClients(): Promise<void> {
  for (const client of harness.clients) client.start(0)
  return harness.waitForReplies(100)
}

for (const order of sampled(orders, 3)) {
  test(`peers that failed one after another return in the order ${order}`, async () => {
    await startClients()
    // I/O continues without p3, but p1 alone accepts no writes, because `min_in_sync` is 2.
    // sole-replica.long.test.ts covers the other case.
    for (const name of ['p3', 'p2']) {
      await net.kill(name)
      await sleep(4_000)
    }
    await net.kill('p1')
    for (const name of order) {
      await net.start(name)
      await sleep(2_000)
    }
    await stopAndVerify()
  })
}

test('a disk that was lost while its peer was down is rebuilt on a new one', async () => {
  await startClients()
  await net.kill('p3')
  await sleep(3_000)
  rmSync(join(peerPaths(net.peer('p3').dir).diskDir, 'disk1'))
  await net.start('p3')
  await net.addDisk(net.peer('p3'), 'disk2')
  await harness.waitForReplies(100)
  const disks = await net.peer('p1').api.call('disk.list')
  const lost = disks.find(disk => disk.path.endsWith('p3/disks/disk1'))
  if (lost) {
    const input = { params: { id: lost.id }, query: { force: true } } as const
    await net.peer('p3').api.call('disk.remove', input)
  }
  await stopAndVerify()
})

test('a disk that was removed while its peer was cut off can be added again without a restart', async () => {
  const { api } = net.peer('p1')
  const ofP3 = async () => (await api.call('disk.list')).filter(disk => disk.peer === 'p3')
  const { id, path } = (await ofP3()).at(-1)!
  await startClients()
  net.split(['p1', 'p2'], ['p3'])
  const query = { force: true, allow_degraded: true }
  await retry(limitMs, () => api.call('disk.remove', { params: { id }, query }))
  await until('the removal', async () => (await ofP3()).length === 0)
  net.heal()
  const body = { path, size: null, class: null, wipe: true, reserve: true }
  await retry(limitMs, () => net.peer('p3').api.call('disk.add', { body }))
  await stopAndVerify()
})

for (const days of [1, -1]) {
  test(`peers whose wall clocks are off by ${days} days`, async () => {
    const clock = new WallClock(join(net.dir, 'clock'))
    clock.set(days)
    await startClients()
    for (const name of ['p1', 'p2']) {
      await net.kill(name)
      await net.start(name, clock.prefix)
      await harness.waitForReplies(50)
    }
    await net.kill('p3')
    await harness.waitForReplies(50)
    await net.start('p3')
    // A wrong clock causes a warning, and the verification waits for a healthy cluster.
    clock.set(0)
    await stopAndVerify()
    for (const name of ['p1', 'p2']) {
      await net.kill(name)
      await net.start(name)
      await net.waitHealthy(limitMs, 'p3')
    }
  })
}

test.run()
