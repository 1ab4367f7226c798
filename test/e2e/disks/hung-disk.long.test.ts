// A disk hangs while its peer stops and starts, and while the disk is removed. No operation may
// wait for it, and the peer's other disk must keep serving.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { Load } from '../../helpers/clients/fio-load.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { FaultyDisk } from '../../helpers/faults/faulty-disk.ts'
import { sleep } from '../../helpers/sleep.ts'

interface Disk {
  id: number
  peer: string
  path: string
  state: string
}

const settledMs = 120_000
const test = suite('hung disk')
const demo = new DemoCluster()
let disk: FaultyDisk | undefined
let hungId = 0
let otherId = 0

before(test, async () => {
  await demo.up('--disks', '2')
  const [first, second] = await disksOfP3()
  hungId = first!.id
  otherId = second!.id
  await demo.act('stop', 'p3')
  disk = await FaultyDisk.over(first!.path)
  await demo.act('start', 'p3')
  await demo.waitHealthy(settledMs)
})
test.after(async () => {
  disk?.resume()
  await demo.down()
  await disk?.end()
})

test('a hung disk does not prevent its peer from stopping or starting', async () => {
  const load = Load.verified(demo.uri, 600)
  await hangDisk()
  await demo.act('stop', 'p3')
  const { pid, data_pid } = demo.peer('p3')
  assert.equal([pid, data_pid], [null, null])
  assert.match(logOfP3('data'), new RegExp(`timed out closing a store.* disk=d${hungId}\\b`))
  await until('the other disk is evicted', async () => (await groupsInSync(otherId)) === 0)
  await demo.act('start', 'p3')
  await until('the other disk serves', async () => (await groupsInSync(otherId)) > 0)
  disk!.resume()
  await demo.waitHealthy(settledMs)
  await load.stop()
})

test('a hung disk can be removed while the other disk of its peer serves', async () => {
  const load = Load.verified(demo.uri, 600)
  await hangDisk()
  const confirmed = ['--force', '--allow-degraded', '--yes', '--confirm', String(hungId)]
  await demo.json('p3', 'disk', 'remove', String(hungId), ...confirmed)
  await until('the disk is removed', async () => (await disksOfP3()).length === 1)
  // All its replicas are rebuilt on the other disk.
  await demo.waitHealthy(settledMs)
  assert.equal(
    (await disksOfP3()).map(one => [one.id, one.state]),
    [[otherId, 'in']],
  )
  await load.stop()
  await until('the failed erase is logged', async () =>
    /could not be erased/.test(logOfP3('control')),
  )
  // After a restart, the peer no longer tries to open the disk.
  await demo.act('stop', 'p3')
  await demo.act('start', 'p3')
  await demo.waitHealthy(settledMs)
})

async function hangDisk(): Promise<void> {
  await sleep(2_000)
  disk!.stall()
  await demo.waitFor('a warning', status => status.health === 'warn', settledMs)
}

async function groupsInSync(id: number): Promise<number> {
  const map = await demo.json<{ policies: { pgs: { in_sync: number[] }[] }[] }>(
    'p1',
    'cluster',
    'map',
  )
  return map.policies[0]!.pgs.filter(pg => pg.in_sync.includes(id)).length
}

async function disksOfP3(): Promise<Disk[]> {
  const disks = await demo.json<Disk[]>('p1', 'disk', 'list')
  return disks.filter(one => one.peer === 'p3')
}

function logOfP3(process: 'control' | 'data'): string {
  return readFileSync(join(demo.peer('p3').dir, `log/${process}.log`), 'utf8')
}

async function until(what: string, isTrue: () => Promise<boolean>): Promise<void> {
  const end = Date.now() + settledMs
  while (!(await isTrue())) {
    if (Date.now() > end) throw new Error(`timed out after ${settledMs} ms waiting until ${what}`)
    await sleep(200)
  }
}

test.run()
