// A disk that answers nothing while its peer ends, starts, and while it is taken out: nobody waits for it,
// and the other disk of its peer goes on serving.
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
const silent = suite('silent disk')
const demo = new DemoCluster()
let disk: FaultyDisk | undefined
let silentId = 0
let otherId = 0

before(silent, async () => {
  await demo.up('--disks', '2')
  const [first, second] = await disksOfP3()
  silentId = first!.id
  otherId = second!.id
  await demo.act('stop', 'p3')
  disk = await FaultyDisk.over(first!.path)
  await demo.act('start', 'p3')
  await demo.waitHealthy(settledMs)
})
silent.after(async () => {
  disk?.resume()
  await demo.down()
  await disk?.end()
})

silent('keeps its peer neither from ending nor from starting', async () => {
  const load = Load.verified(demo.uri, 600)
  await silence()
  await demo.act('stop', 'p3')
  const { pid, data_pid } = demo.peer('p3')
  assert.equal([pid, data_pid], [null, null])
  assert.match(logOfP3('data'), `d${silentId} answers nothing: its store is not closed`)
  await until('nobody counts on it', async () => (await groupsInSync(otherId)) === 0)
  await demo.act('start', 'p3')
  await until('the other disk serves', async () => (await groupsInSync(otherId)) > 0)
  disk!.resume()
  await demo.waitHealthy(settledMs)
  await load.stop()
})

silent('is taken out while the other disk of its peer serves', async () => {
  const load = Load.verified(demo.uri, 600)
  await silence()
  const confirmed = ['--force', '--allow-degraded', '--yes', '--confirm', String(silentId)]
  await demo.json('p3', 'disk', 'remove', String(silentId), ...confirmed)
  await until('it is forgotten', async () => (await disksOfP3()).length === 1)
  // Every copy that it had is on the other one now.
  await demo.waitHealthy(settledMs)
  assert.equal(
    (await disksOfP3()).map(one => [one.id, one.state]),
    [[otherId, 'in']],
  )
  await load.stop()
  await until('it is told', async () => /could not be erased/.test(logOfP3('control')))
  // It is not asked for any more.
  await demo.act('stop', 'p3')
  await demo.act('start', 'p3')
  await demo.waitHealthy(settledMs)
})

async function silence(): Promise<void> {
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
    if (Date.now() > end) throw new Error(`${what}: not within ${settledMs} ms`)
    await sleep(200)
  }
}

silent.run()
