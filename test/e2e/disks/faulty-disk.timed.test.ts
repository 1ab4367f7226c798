// Injects write errors and stalls into one disk. The disk must be evicted without client errors,
// and resynced once it works again.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { Load } from '../../helpers/clients/fio-load.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, fio } from '../../helpers/cluster/demo-cluster.ts'
import { assertSameAt } from '../../helpers/cluster/replica-contents.ts'
import { FaultyDisk } from '../../helpers/faults/faulty-disk.ts'
import { sleep } from '../../helpers/sleep.ts'

interface Disk {
  id: number
  peer: string
  path: string
  state: string
}

const test = suite('faulty disk')
const demo = new DemoCluster()
let disk: FaultyDisk | undefined

before(test, async () => {
  await demo.up()
})
test.after(async () => {
  await demo.down()
  await disk?.end()
})

test('a failed log write fences the store, and I/O continues on the other replicas', async () => {
  const { path } = await diskOf('p3')
  await demo.act('stop', 'p3')
  disk = await FaultyDisk.over(path, logSectors())
  await demo.act('start', 'p3')
  await demo.waitHealthy(90_000)
  const more = ['--size=64M', '--bs=4k', '--iodepth=1', '--number_ios=4000']
  const isFenced = async () => {
    await fio({ uri: demo.uri, rw: 'randwrite', more })
    const disks = await demo.json<Disk[]>('p3', 'disk', 'list')
    return disks.find(one => one.peer === 'p3')?.state === 'fenced' || undefined
  }
  assert.ok(await poll(90_000, 0, isFenced), 'the store was not fenced')
  await demo.waitFor('a warning', status => status.health !== 'ok', 20_000)
  await demo.waitForEvent('store_fenced')
  // Once the disk works again, it is resynced.
  await demo.act('stop', 'p3')
  await disk.end()
  disk = await FaultyDisk.over(path)
  await demo.act('start', 'p3')
  await demo.waitHealthy(90_000)
  await assertSameAt(demo, 'p3')
  // The resync alone must have restored the replica. Repairs on read would hide its mistakes.
  const events = await demo.json<{ code: string }[]>('p1', 'event', 'list')
  assert.is(events.filter(event => event.code === 'blocks_repaired').length, 0)
})

test('a hung disk is evicted in time, and rejoins automatically', async () => {
  const load = Load.writes(demo.uri, 15)
  await sleep(2_000)
  disk!.stall()
  await Promise.all([
    demo.waitFor('a warning', status => status.health === 'warn', 20_000),
    sleep(9_000),
  ])
  disk!.resume()
  const longest = (await load.latency()).maxMs
  // Clients wait only for the detection. The limit leaves a margin for a busy machine.
  assert.ok(longest < 5_000, `the longest write took ${longest} ms`)
  await demo.waitHealthy(90_000)
  await demo.waitForEvent('disk_stalled')
  const slow = await apiOf(demo.peer('p1').server).text('/v1/slow')
  assert.match(slow, new RegExp(`"waited_disk":\\s*${(await diskOf('p3')).id}\\b`))
  await assertSameAt(demo, 'p3')
})

// FUSE refreshes a file's attributes synchronously, inside the call that submits a read, once they
// are a second old.
test('a disk that hangs while a read is being submitted is evicted too', async () => {
  await sleep(1_500)
  disk!.stall()
  try {
    await demo.json('p1', 'volume', 'scrub', 'demo')
    await demo.waitFor('a warning', status => status.health === 'warn', 10_000)
  } finally {
    disk!.resume()
  }
  await demo.waitHealthy(90_000)
})

/**
 * Returns write faults at every 32nd cell from the middle of the data log, so that any longer log
 * write there fails (docs/internals/formats/store.md).
 */
function logSectors() {
  const cells = (512 * 2 ** 20) / 4096
  const roots = Math.max(16, Math.floor(cells / 512)) * 4
  const first = 1 + roots
  const count = Math.floor(cells / 16)
  return Array.from({ length: 64 }, (_, i) => ({
    iotype: 'write' as const,
    offset: (first + Math.floor(count / 2) + i * 32) * 4096,
  }))
}

async function diskOf(peer: string): Promise<Disk> {
  const disks = await demo.json<Disk[]>('p1', 'disk', 'list')
  return disks.find(one => one.peer === peer)!
}

test.run()
