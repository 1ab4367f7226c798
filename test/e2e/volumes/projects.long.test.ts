// Tests the limits of a project in a real cluster: against requests through all peers at once, and
// against data that only its snapshots and the recycle bin hold.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { until } from '../../helpers/until.ts'

const test = suite('projects')
const demo = new DemoCluster()
const MiB = 2 ** 20
const api = (at = 0) => apiOf(demo.peers[at % 3]!.server)
const create = (name: string, at = 0) =>
  api(at).call('volume.create', { body: { name, size: 16 * MiB, policy: null, block_size: 512 } })
const snapshot = (name: string, at = 0) =>
  api(at).call('snapshot.create', {
    body: { snapshots: [name], keep_ms: null, lock_ms: null, freeze: false },
  })
const use = async (name: string) =>
  (await api(1).call('project.list')).find(one => one.name === name)!

before(test, () => demo.up('--disk-size', '256MiB').then(() => undefined))
test.after(() => demo.down())

/** Runs `count` requests at once, and returns how many succeed. The others must have met the limit. */
async function race(count: number, run: (at: number) => Promise<unknown>): Promise<number> {
  const all = await Promise.allSettled(Array.from({ length: count }, (_, at) => run(at)))
  for (const one of all) if (one.status === 'rejected') assert.is(one.reason.code, 'no_space')
  return all.filter(one => one.status === 'fulfilled').length
}

async function write(volume: string, mebibytes: number): Promise<void> {
  const { id, uri } = await api().call('export.create', { body: { volume, kind: 'nbd' } })
  await tool('qemu-io', '-f', 'raw', '-c', `write -P 7 0 ${mebibytes}M`, uri!)
  await api().call('export.delete', { params: { id } })
}

test('requests through all peers at once fill each limit exactly', async () => {
  await demo.json('p2', 'project', 'create', 'race', '--volumes-max', '10', '--snapshots-max', '4')
  assert.is(await race(30, at => create(`race-${at}`, at)), 10)
  const volumes = await api().call('volume.list', { query: { prefix: 'race-', current: true } })
  assert.is(await race(10, at => snapshot(`${volumes[at]!.name}@s`, at)), 4)
  await demo.json('p3', 'project', 'set', 'race', '--size-max', '208MiB')
  const grow = (at: number) =>
    api(at).call('volume.resize', { params: { name: volumes[at]!.name }, body: { size: 32 * MiB } })
  assert.is(await race(10, grow), 3)
})

test('snapshots and the recycle bin use up a project, whose writes still succeed', async () => {
  await demo.json('p1', 'project', 'create', 'lab', '--used-max', '10MiB', '--keep-deleted')
  for (const name of ['lab-a', 'lab-b']) await create(name)
  await write('lab-a', 4)
  await snapshot('lab-a@s')
  await write('lab-a', 4)
  await write('lab-b', 4)
  await api().call('volume.delete', { params: { name: 'lab-b' } })
  await until('the measurement', async () => (await use('lab')).used === 12 * MiB)
  await until('its parts', async () => (await use('lab')).used_by_recycle_bin === 4 * MiB)
  for (const at of [0, 1, 2]) await failure(snapshot('lab-a@t', at), 'no_space')
  await write('lab-a', 4)
  const { stdout } = await demo.shoal('p3', 'df')
  assert.match(stdout, /^lab +lab- +32MiB +- +12MiB +10MiB +4MiB +4MiB +0B +2\/- +1\/-$/m)
  assert.match((await demo.shoal('p3', 'status', '--details')).stdout, 'project lab uses 12MiB')
  await api().call('volume.purge', { params: { name: 'lab-b' } })
  await until('room', () => create('lab-c').then(() => true))
})

test.run()
