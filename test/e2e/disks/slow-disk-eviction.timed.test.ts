// A disk becomes a hundred times slower than usual. It must be evicted so that it does not slow its
// volumes down, and must rejoin after a backoff once it is fast again.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { Load } from '../../helpers/clients/fio-load.ts'
import { apiOf, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { assertSameAt } from '../../helpers/cluster/replica-contents.ts'
import { FaultyDisk } from '../../helpers/faults/faulty-disk.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { sleep } from '../../helpers/sleep.ts'

interface Event {
  code: string
  message: string
}

/** More than ten times the write latency of a loaded machine, but below the stall threshold. */
const slowMs = 900
const test = suite('slow disk')
const demo = new DemoCluster()
let disk: FaultyDisk | undefined

before(test, async () => {
  await demo.up()
})
test.after(async () => {
  await demo.down()
  await disk?.end()
})

test('a slow disk is evicted while I/O continues, and rejoins later', async () => {
  const disks = await demo.json<{ peer: string; path: string }[]>('p1', 'disk', 'list')
  const { path } = disks.find(one => one.peer === 'p3')!
  await demo.act('stop', 'p3')
  disk = await FaultyDisk.over(path)
  await demo.act('start', 'p3')
  await demo.waitHealthy(90_000)
  // Let the detector learn the baseline latency first.
  const baseline = await Load.writes(demo.uri, 20).latency()
  console.log(`      baseline: p99 ${baseline.p99Ms} ms`)
  await slowDown()
  const backoffs = (await slowEvents()).map(
    event => /suspended for (\d+) s/.exec(event.message)?.[1],
  )
  assert.equal(backoffs.map(Number), [3])
  await assertSameAt(demo, 'p3')
})

test('a disk that stalls twice for 30 s does not stall the volume', async () => {
  // Only one process may write to an export, so the latency is measured on a second volume.
  const api = apiOf(demo.peer('p1').server)
  await createVolume(api, 'probe', 64 * 2 ** 20)
  const { uri } = await exportAt(api, 'probe', { limitMs: hangGuardMs })
  const load = Load.verified(demo.uri, 600)
  for (let stalls = 0; stalls < 2; stalls++) {
    await sleep(2_000)
    disk!.stall()
    try {
      await sleep(5_000)
      const { maxMs } = await Load.writes(uri, 25).latency()
      assert.ok(maxMs < 2_000, `the longest write took ${maxMs} ms`)
    } finally {
      disk!.resume()
    }
    await demo.waitHealthy(180_000)
  }
  await load.stop()
  await assertSameAt(demo, 'p3')
})

/** Slows the disk down until it is evicted, then restores its speed and waits for it to rejoin. */
async function slowDown(): Promise<void> {
  const load = Load.writes(demo.uri, 40)
  await sleep(2_000)
  const startedAt = Date.now()
  const stop = disk!.slow(slowMs)
  try {
    await untilEvents(1, 25_000)
    console.log(`      evicted and reported after ${Date.now() - startedAt} ms`)
  } finally {
    stop()
  }
  const during = await load.latency()
  console.log(`      p99 ${during.p99Ms} ms, longest ${during.maxMs} ms`)
  assert.ok(during.maxMs < 6_000, `the longest write took ${during.maxMs} ms`)
  await demo.waitHealthy(120_000)
}

async function slowEvents(): Promise<Event[]> {
  const events = await demo.json<Event[]>('p1', 'event', 'list')
  return events.filter(event => event.code === 'disk_slow')
}

async function untilEvents(count: number, limitMs: number): Promise<void> {
  const end = Date.now() + limitMs
  while ((await slowEvents()).length < count) {
    if (Date.now() > end)
      throw new Error(`fewer than ${count} disk_slow events after ${limitMs} ms`)
    await sleep(100)
  }
}

test.run()
