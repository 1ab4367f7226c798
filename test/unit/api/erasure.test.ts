// Tests the creation of erasure-coded policies and the change of a volume's policy, through the API
// and the CLI, against the real state machine.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { PolicyChange } from '../../../src/cli/change-command.ts'
import { describeReplicas } from '../../../src/cli/format/resources.ts'
import type { Command } from '../../../src/data/command.ts'
import { createPolicy, createVolume } from '../../helpers/cluster/api.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { addDisk, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

const MiB = 2 ** 20
const test = suite<{ fixture: ApiFixture }>('erasure coding')

// The disks of p2 and p3 are reported as local ones, because the fixture has no gossip.
test.before.each(async context => {
  context.fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
    const stats = { used_bytes: 100 * MiB, writable_bytes: 900 * MiB }
    const open = { path: '', state: 'open', reason: null, scrub: null, checks: [], recovery: null }
    data.overrides.set('disk.list', () => [1, 2, 3].map(disk_id => ({ ...open, disk_id, stats })))
    data.overrides.set('volume.rows', () => ({ blocks: 2, rows: 1 }))
    setWritten(data, 100 * MiB)
  })
})
test.after.each(context => context.fixture.close())

function setWritten(data: ApiFixture['data'], bytes: number): void {
  data.overrides.set('volume.usage', () => ({ written_bytes: { 1: bytes, 2: bytes, 3: bytes } }))
}

/** Creates the 2+1 policy "ec" and replicated volumes. */
async function prepare({ api }: ApiFixture, ...volumes: string[]): Promise<void> {
  await createPolicy(api, 'ec', { ec: '2+1', pg_count: 4 })
  for (const name of volumes) await createVolume(api, name, 2 ** 31)
}

const move = ({ api }: ApiFixture, name: string, policy: string, dry_run = false) =>
  api.call('volume.set_policy', { params: { name }, body: { policy, dry_run } })

test('a policy is created with the default minimum of its code', async ({ fixture }) => {
  const { api, data } = fixture
  const small = await createPolicy(api, 'a', { ec: '2+1', pg_count: 4 })
  assert.equal([small.ec, small.copies, small.min_in_sync, small.state], ['2+1', null, 2, 'ok'])
  await fixture.mutate(state => [1, 2, 3].map(peer => addDisk(state, peer)))
  const wide = { ec: '4+2', failure_domain: 'disk', pg_count: 4 } as const
  assert.is((await createPolicy(api, 'b', wide)).min_in_sync, 5)
  assert.equal(data.state!.policies.at(-1)!.pgs[0]!.positions.toSorted(), [0, 1, 2, 3, 4, 5])
})

test('an impossible policy is refused with its limit, and nothing is proposed', async ({
  fixture,
}) => {
  const refusal = async (more: object) => {
    const call = createPolicy(fixture.api, 'ec', more)
    const { message, why, next } = await failure(call, 'bad_request')
    return [message, why, next].join('; ')
  }
  assert.match(await refusal({ ec: '13+2' }), '2 to 12 data shards')
  assert.match(
    await refusal({ ec: '4+2' }),
    'room for 3 of 6 members; erasure code 4+2 needs 6 peers',
  )
  assert.match(await refusal({ ec: '2+1', min_in_sync: 1 }), 'between 2 and 3')
  assert.match(await refusal({ ec: '2+1', min_in_sync: 4 }), 'between 2 and 3')
  assert.match(await refusal({ ec: '2+1', copies: 3 }), 'only one of --replicas and --ec')
  assert.equal(fixture.data.proposals, [])
})

test('the minimum of a policy can change, but its scheme cannot', async ({ fixture }) => {
  await prepare(fixture)
  const set = (policy: string, change: object) =>
    fixture.api.call('placement.change', {
      body: { change: { type: 'policy_set', policy, change: change as PolicyChange } },
    })
  await set('ec', { min_in_sync: 3 })
  assert.is(fixture.data.state!.policies[1]!.min_in_sync, 3)
  await failure(set('ec', { min_in_sync: 1 }), 'bad_request')
  assert.match((await failure(set('ec', { copies: 3 }), 'refused')).next!, 'NEW --replicas 3')
  assert.match((await failure(set('ec', { ec: '2+2' }), 'refused')).next!, 'NEW --ec 2+2')
  await failure(set('default', { ec: '2+1' }), 'refused')
})

test('a change of policy is a task, and excludes snapshots and other changes', async ({
  fixture,
}) => {
  const { api } = fixture
  await prepare(fixture, 'db')
  assert.is((await move(fixture, 'db', 'default')).state, 'done')
  await move(fixture, 'db', 'ec')
  await api.call('task.cancel', { params: { id: 'convert-db' } })
  const plan = await move(fixture, 'db', 'ec', true)
  assert.equal([plan.state, plan.space], ['planned', { needed: 100 * MiB, available: 1600 * MiB }])
  assert.equal(
    await api.call('task.list').then(all => all.filter(one => one.kind === 'convert')),
    [],
  )
  for (const _ of ['starts', 'repeats'])
    assert.is((await move(fixture, 'db', 'ec')).state, 'running')
  const { conversion } = await api.call('volume.show', { params: { name: 'db' } })
  assert.equal(conversion, { from: 'default', to: 'ec', percent: 0 })
  assert.ok((await api.call('task.list')).some(one => one.id === 'convert-db'))
  await createPolicy(api, 'other', { copies: 2, pg_count: 4 })
  await failure(move(fixture, 'db', 'other'), 'busy')
  const body = { snapshots: ['db@s'], keep_ms: null, lock_ms: null, freeze: false }
  await failure(api.call('snapshot.create', { body }), 'busy')
  for (const name of ['default', 'ec']) {
    const { next } = await failure(api.call('policy.delete', { params: { name } }), 'busy')
    assert.match(next!, 'shoal task show convert-db')
  }
  await api.call('task.pause', { params: { id: 'convert-db' } })
  const { next } = await failure(api.call('snapshot.create', { body }), 'busy')
  assert.match(next!, 'shoal task resume convert-db')
  setWritten(fixture.data, 0)
  await failure(api.call('volume.blank', { params: { name: 'db' } }), 'unavailable')
  assert.is((await move(fixture, 'db', 'default')).state, 'done')
  assert.is(fixture.data.state!.volumes[0]!.conversion, null)
  const inUse = await failure(api.call('policy.delete', { params: { name: 'default' } }), 'busy')
  assert.match(inUse.next!, 'shoal volume set db --policy')
})

test('a change that finishes just before its cancellation is not called cancelled', async ({
  fixture,
}) => {
  const { api, data } = fixture
  await prepare(fixture, 'db')
  await fixture.mutate(({ volumes }) => {
    volumes[0]!.conversion = { phase: 'copying', policy: 2, lineage: 9, layer: 9 }
  })
  data.overrides.set('propose', ({ command }) => {
    if (JSON.stringify(command).includes('"cancel_task"')) data.state!.volumes[0]!.conversion = null
    return { outcome: data.apply(command as Command), index: data.state!.index }
  })
  const params = { id: 'convert-db' }
  assert.is(
    (await failure(api.call('task.cancel', { params }), 'refused')).why,
    'it had just finished',
  )
})

test('a change of policy needs room, a healthy target and a single layer', async ({ fixture }) => {
  await prepare(fixture, 'a', 'b')
  setWritten(fixture.data, 1700 * MiB)
  assert.match((await failure(move(fixture, 'a', 'ec'), 'no_space')).why!, '90 % full')
  setWritten(fixture.data, 1300 * MiB)
  fixture.data.overrides.set('volume.rows', () => ({ blocks: 1, rows: 1 }))
  assert.match((await failure(move(fixture, 'a', 'ec'), 'no_space')).why!, 'are sparse')
  fixture.data.overrides.set('volume.rows', () => ({ blocks: 2, rows: 1 }))
  setWritten(fixture.data, 1000 * MiB)
  await move(fixture, 'a', 'ec')
  assert.match((await failure(move(fixture, 'b', 'ec'), 'no_space')).why!, 'changes in progress')
  await fixture.mutate(state => Object.assign(state.disks[2]!, { state: 'down' }))
  assert.match((await failure(move(fixture, 'b', 'ec'), 'unavailable')).message, 'ec is degraded')
  await fixture.mutate(({ volumes }) => volumes[1]!.tree.layers.push({ id: 99, base: 2 }))
  await failure(move(fixture, 'b', 'ec'), 'conflict')
  assert.is(fixture.data.proposals.filter(one => one.type === 'convert_volume').length, 1)
})

test('a removal does not call a shard that decoding needs the only replica', async ({
  fixture,
}) => {
  await prepare(fixture)
  await fixture.mutate(state => {
    for (const pg of state.policies[1]!.pgs) pg.in_sync = pg.in_sync.filter(disk => disk !== 3)
  })
  const disk = await fixture.api.call('disk.show', { params: { id: 1 } })
  assert.match(describeReplicas(disk), '4 of which cannot be read without it')
})

test('a volume is blank only if k shards of every PG report no data', async ({ fixture }) => {
  await prepare(fixture)
  await createVolume(fixture.api, 'v', MiB, 'ec')
  const isBlank = (written_bytes: object) => {
    fixture.data.overrides.set('volume.usage', () => ({ written_bytes }))
    return fixture.api.call('volume.blank', { params: { name: 'v' } })
  }
  await failure(isBlank({ 1: 0 }), 'unavailable')
  assert.equal(await isBlank({ 1: 0, 2: 0 }), { blank: true })
})

test('a volume is not blank before its restore has written anything', async ({ fixture }) => {
  await prepare(fixture)
  await createVolume(fixture.api, 'v', MiB, 'ec')
  fixture.data.overrides.set('volume.usage', () => ({ written_bytes: { 1: 0, 2: 0 } }))
  const ranges = { missing: [[0, MiB] as [number, number]], damaged: [], wanted: [] }
  const fill = { ...ranges, writer: null, is_on_demand: true, is_used: true, incarnation: 1 }
  await fixture.mutate(state => Object.assign(state.volumes.at(-1)!, { fill }))
  const asked = fixture.api.call('volume.blank', { params: { name: 'v' } })
  assert.is((await failure(asked, 'unavailable')).why, 'it is being restored')
})

test('the command asks before it reduces the redundancy of a volume', async ({ fixture }) => {
  await prepare(fixture, 'db')
  const env = { SHOAL_SERVER: `unix:${fixture.api.socketPath}` }
  const { stderr } = await runShoal(['volume', 'set', 'db', '--policy', 'ec'], { env })
  assert.match(stderr, 'reduce the redundancy of db from 3 replicas to 2+1')
  assert.is(fixture.data.state!.volumes[0]!.conversion, null)
})

test('a cluster recovery names the shards that it needs, before it asks', async ({ fixture }) => {
  await prepare(fixture)
  await createVolume(fixture.api, 'v', MiB, 'ec')
  const env = { SHOAL_SERVER: `unix:${fixture.api.socketPath}` }
  const { stderr } = await runShoal(['cluster', 'recover'], { env })
  assert.match(stderr, 'the volumes of policy ec (2+1) need 2 current shards')
})

test.run()
