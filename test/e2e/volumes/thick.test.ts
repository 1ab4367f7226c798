// Fills a pool through a thin volume, and then a thick volume on that pool.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createPolicy, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const test = suite('thick volumes')
const demo = new DemoCluster()
const api = () => apiOf(demo.peer('p1').server)
const uriOf = async (name: string) => (await exportAt(api(), name, { limitMs: hangGuardMs })).uri
const refusal = async (...args: string[]) => (await demo.shoal('p1', ...args)).stderr
const create = (size: string) => ['volume', 'create', 'thick', '--size', size, '--policy', 'one']

/** Writes to the thin volume until not even one block fits. */
async function exhaust(): Promise<void> {
  const large = Array.from({ length: 96 }, (_, at) => `write -P 1 ${at}M 1M`)
  const small = Array.from({ length: 600 }, (_, at) => `write -P 1 ${102_400 + 4 * at}k 4k`)
  const outcome = await qemuIo(await uriOf('thin'), ...large, ...small).then(String, String)
  assert.match(outcome, 'No space left on device')
  assert.ok((await demo.measuredDisk('p1', 1)).stats.writable_bytes! < 2 ** 20)
}

before(test, async () => {
  await demo.up('--peers', '1', '--disk-size', '96MiB', '--no-volume')
  await createPolicy(api(), 'one', { copies: 1, pg_count: 4 })
  await createVolume(api(), 'thin', 2 ** 30, 'one')
  await demo.json(
    'p1',
    'volume',
    'create',
    'spare',
    '--size',
    '32MiB',
    '--policy',
    'one',
    '--thick',
  )
  await api().call('volume.delete', { params: { name: 'spare' } })
})
test.after(() => demo.down())

test('a thick volume that does not fit is not created', async () => {
  assert.match(await refusal(...create('1GiB'), '--thick'), /disk 1 lacks \d/)
  assert.equal((await api().call('volume.list', { query: { active: true } })).length, 1)
})

test('a thick volume is filled on a full pool, also after a discard and a restart', async () => {
  await demo.json('p1', ...create('32MiB'), '--thick')
  await exhaust()
  await qemuIo(await uriOf('thick'), 'write -P 2 0 32M', 'discard 0 16M')
  await demo.killAtOnce('p1')
  await demo.act('start', 'p1')
  await exhaust()
  await qemuIo(await uriOf('thick'), 'write -P 3 0 32M', 'read -P 3 0 32M')
})

test('a snapshot or a growth without space is refused, until the volume is thin', async () => {
  assert.match(await refusal('snapshot', 'create', 'thick@s'), 'needs its whole size once more')
  assert.match(await refusal('volume', 'resize', 'thick', '64MiB'), 'cannot be reserved')
  await demo.json('p1', 'volume', 'set', 'thick', '--no-thick')
  await demo.json('p1', 'snapshot', 'create', 'thick@s')
})

test('a thick volume returns from the recycle bin only if it fits, or as a thin one', async () => {
  assert.match(await refusal('volume', 'restore', 'spare'), 'volume restore spare --no-thick')
  const restored = await demo.json<{ thick: boolean }>(
    'p1',
    'volume',
    'restore',
    'spare',
    '--no-thick',
  )
  assert.is(restored.thick, false)
})

test.run()
