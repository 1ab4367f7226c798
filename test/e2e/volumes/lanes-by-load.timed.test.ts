// Checks that real daemons divide a volume because of its load alone, and join it afterwards. A part of the
// load verifies its data. The volume's I/O thread must get most of a core, so the machine has to be idle.
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { envName } from '../../../src/common/config.ts'
import { before } from '../../helpers/before.ts'
import { Load, untilStopped } from '../../helpers/clients/fio-load.ts'
import { apiOf, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { readExposition } from '../../helpers/prometheus.ts'
import { until } from '../../helpers/until.ts'

const test = suite('lanes by load')
const demo = new DemoCluster()
const settings = { [envName('data.io_threads')]: '3', [envName('data.lanes')]: '2' }
const deepQueue = 128

let dbUri: string

const api = () => apiOf(demo.peer('p1').server)

before(test, async () => {
  Object.assign(process.env, settings)
  await demo.up('--no-volume')
  dbUri = await create('db')
  await fill(dbUri)
})
test.after(async () => {
  for (const name of Object.keys(settings)) delete process.env[name]
  await demo.down()
})

const jobOn = (uri: string, name: string) => [
  `--name=${name}`,
  '--thread',
  '--ioengine=nbd',
  `--uri=${uri}`,
  '--size=64M',
]

async function fill(uri: string): Promise<void> {
  await promisify(execFile)('fio', [...jobOn(uri, 'fill'), '--rw=write', '--bs=1M', '--iodepth=4'])
}

async function create(volume: string): Promise<string> {
  await demo.json('p1', 'volume', 'create', volume, '--size', '64MiB')
  return (await exportAt(api(), volume, { limitMs: hangGuardMs })).uri
}

async function gauge(name: 'lanes' | 'io_thread', volume: string): Promise<number> {
  const metrics = readExposition(await api().text('/metrics'))
  return metrics.get(`shoal_volume_${name}{volume="${volume}"}`)!
}

/**
 * Runs `use` under reads at `depth`, beside verified reads and writes. Those have a limited rate, or the
 * stores would be the limit on a small machine.
 */
async function withLoad(uri: string, depth: number, use: () => Promise<void>): Promise<void> {
  const reads = [
    '--rw=randread',
    `--iodepth=${depth}`,
    '--time_based=1',
    `--runtime=${untilStopped}`,
  ]
  const verified = [
    '--bs=4k',
    '--iodepth=2',
    '--rate_iops=50',
    '--verify_backlog=16',
    '--exitall_on_error',
  ]
  const load = Load.verified(uri, untilStopped, [...verified, ...jobOn(uri, 'reads'), ...reads])
  try {
    await use()
    await load.stop()
  } finally {
    load.kill()
  }
}

const measure = (name: string) =>
  api().call('volume.io', { params: { name }, query: { window_ms: 1_000 } })

const hasLanes = (volume: string, count: number) =>
  until(`${count} lanes of ${volume}`, async () => (await gauge('lanes', volume)) === count)

test('a deep queue divides a volume, and its end joins it', async () => {
  await withLoad(dbUri, deepQueue, async () => {
    await hasLanes('db', 2)
    // The verified requests continue through the trial, which undoes the division if there is no spare core.
    assert.ok((await measure('db')).write.iops > 0)
  })
  await hasLanes('db', 0)
  await withLoad(dbUri, 1, async () => {
    await until('reads', async () => (await measure('db')).read.iops > 0)
    assert.is(await gauge('lanes', 'db'), 0)
  })
})

test('a busy volume leaves the thread of a light one', async () => {
  for (let index = 0; ; index++) {
    const name = `v${index}`
    const uri = await create(name)
    if ((await gauge('io_thread', name)) !== (await gauge('io_thread', 'db'))) continue
    await fill(uri)
    await withLoad(dbUri, 1, () => withLoad(uri, deepQueue, () => hasLanes(name, 1)))
    return hasLanes(name, 0)
  }
})

test.run()
