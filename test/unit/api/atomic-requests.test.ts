// Checks that a request changes everything or nothing, and that two at once act as if one had come first.
// test/e2e/volumes/settings.test.ts sends the settings through every client.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { CallInput } from '../../../src/api/client.ts'
import type { Caller } from '../../../src/common/roles.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'

const test = suite('atomic requests')
let fixture: ApiFixture

test.before.each(async () => {
  fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
})
test.after.each(() => fixture.close())

type Settings = NonNullable<CallInput<'volume.set'>['body']>

const params = { name: 'db' }
const shape = { size: 2 ** 20, policy: null, block_size: 512 } as const
const create = (more: object = {}) =>
  fixture.api.call('volume.create', { body: { ...params, ...shape, ...more } })
const set = (body: Settings) => fixture.api.call('volume.set', { params, body })
const show = () => fixture.api.call('volume.show', { params, query: { usage: false } })

/** Makes the stores answer a reservation, for which each lacks `missing` bytes. */
function answerReservations(missing: number): void {
  const usage = { reservations_index: Number.MAX_SAFE_INTEGER, overcommitted_bytes: missing }
  const disks = Object.fromEntries(fixture.data.state!.disks.map(({ id }) => [id, usage]))
  fixture.data.overrides.set('store.usage', () => ({ disks }))
}

test('requests that change different parts of one record at once all take effect', async () => {
  const { api } = fixture
  await create()
  const policy = { params: { name: 'default' } }
  const schedule = (every_ms: number) =>
    api.call('schedule.add', {
      params,
      body: { every_ms, keep: [{ period_ms: every_ms, count: 1 }] },
    })
  const cluster = (body: object) => api.call('cluster.set', { body: body as never })
  const place = (change: object) =>
    api.call('placement.change', {
      body: { change: { type: 'policy_set', policy: 'default', change } as never },
    })
  await Promise.all([
    ...[set({ iops_max: 5 }), set({ bandwidth_max: 6 })],
    api.call('policy.set', { ...policy, body: { iops_max: 7 } }),
    api.call('policy.set', { ...policy, body: { bandwidth_max: 8 } }),
    ...[schedule(60_000), schedule(120_000)],
    ...[cluster({ rebuild_after_ms: 9_000 }), cluster({ longest_lock_ms: 10 })],
    ...[place({ min_in_sync: 1 }), place({ failure_domain: 'disk' })],
  ])
  const { own_limits, schedules } = await show()
  assert.equal([own_limits, schedules.length], [{ iops_max: 5, bandwidth_max: 6 }, 2])
  const { limits, min_in_sync, failure_domain } = await api.call('policy.show', policy)
  assert.equal(
    [limits, min_in_sync, failure_domain],
    [{ iops_max: 7, bandwidth_max: 8 }, 1, 'disk'],
  )
  const { rebuild_after_ms, longest_lock_ms } = await api.call('cluster.show')
  assert.equal([rebuild_after_ms, longest_lock_ms], [9_000, 10])
})

test('a refused part of the settings of the cluster leaves the others as they were', async () => {
  await fixture.mutate(state => Object.assign(state.peers[0]!.domains, { zone: 'east' }))
  const before = await fixture.api.call('cluster.show')
  const body = { preferred_zone: 'east', rebuild_after_ms: 9_000, scrub_window: 'nonsense' }
  await failure(fixture.api.call('cluster.set', { body: body as never }), 'usage')
  assert.equal(await fixture.api.call('cluster.show'), before)
})

test('a command that the cluster rejects undoes the earlier ones of its request', async () => {
  const { api } = fixture
  const before = await api.call('policy.list')
  const change = { name: 'other', pg_count: 8, max_per: { disk: 1 }, labels: [] }
  // The rename must rewrite this document, which only the state machine knows to be too large.
  await fixture.mutate(state => {
    const body = JSON.stringify({ name: 's', policy: 'default', padding: 'x'.repeat(65_536) })
    state.documents.push({ key: 'schedule/s', version: 1, volume: null, body })
  })
  const body = { change: { type: 'policy_set', policy: 'default', change } as never }
  assert.is((await failure(api.call('placement.change', { body }), 'conflict')).data?.code, 'limit')
  assert.equal(await api.call('policy.list'), before)
})

test('a volume is created and changed completely or not at all', async () => {
  answerReservations(4096)
  const values = { protect: true, weight: 7, iops_max: 5 }
  await failure(create({ ...values, thick: true }), 'no_space')
  await failure(show(), 'not_found')
  const { settings } = await create({ ...values, cache: false, snapshot_space_max: null })
  assert.equal(settings, { ...settings, ...values })
  await failure(set({ weight: 8, thick: true }), 'no_space')
  await failure(set({ weight: 8, snapshot_space_max: 'nonsense' }), 'usage')
  await failure(set({ weight: 8, labels: { 'not a key': '' } }), 'usage')
  assert.equal((await show()).settings, settings)
})

for (const is_confirmed of [false, true]) {
  test(`a volume becomes thick although a snapshot ends its ${is_confirmed ? 'confirmed' : 'new'} plan`, async () => {
    const { data } = fixture
    answerReservations(0)
    const { id: volume } = await create()
    const snapshots = [{ volume, name: 'scheduled', identity: 'ab'.repeat(16) }]
    const times = { keep_ms: null, lock_ms: null, schedule_ms: null }
    data.overrides.set('propose', ({ command }) => {
      const outcome = data.apply(command as never)
      if (data.state!.volumes[0]!.plan?.is_confirmed === is_confirmed) {
        data.overrides.delete('propose')
        assert.ok('applied' in data.apply({ type: 'begin_snapshots', snapshots, ...times }))
      }
      return { outcome, index: data.state!.index }
    })
    assert.ok((await set({ thick: true })).thick)
    assert.is(data.state!.volumes[0]!.tree.snapshots.length, 1)
  })
}

test('a first volume that is refused leaves no default policy', async () => {
  await fixture.api.call('policy.delete', { params: { name: 'default' } })
  await failure(create({ size: 1000 }), 'bad_request')
  assert.equal(await fixture.api.call('policy.list'), [])
})

test('a peer is not drained if its exports cannot move', async () => {
  await create()
  const change = { type: 'peer_state', peer: 'p2', state: 'draining' } as const
  const take_exports = ['db']
  await failure(
    fixture.api.call('placement.change', { body: { change, take_exports } }),
    'conflict',
  )
  const input = { params: { name: 'p2' }, body: { for_ms: 60_000, force: true, take_exports } }
  await failure(fixture.api.call('peer.maintenance', input), 'conflict')
  const { state, maintenance_until_ms } = (await fixture.cluster.state(0)).peers[1]!
  assert.equal([state, maintenance_until_ms || 0], ['in', 0])
})

test('a change that worsens existing volumes needs a request that accepts that', async () => {
  const { api } = fixture
  await create()
  const copies = async () => (await api.call('policy.show', { params: { name: 'default' } })).width
  const body = { change: { type: 'policy_set', policy: 'default', change: { copies: 1 } } as never }
  const removal = { params: { id: 3 }, query: { allow_degraded: true } }
  api.acceptsRisks = () => false
  const { message } = await failure(api.call('placement.change', { body }), 'confirmation_required')
  assert.match(message, 'this would ')
  await failure(api.call('disk.remove', removal), 'confirmation_required')
  await failure(
    api.call('peer.remove', { ...removal, params: { name: 'p3' } }),
    'confirmation_required',
  )
  assert.is(await copies(), 3)
  api.acceptsRisks = () => true
  await api.call('placement.change', { body })
  assert.is(await copies(), 1)
})

test('if_absent accepts equal settings, and changes no volume that exists', async () => {
  answerReservations(0)
  const { settings } = await create({ snapshot_space_max: '1G' })
  await create({ snapshot_space_max: '1024MiB', weight: 100, if_absent: true })
  for (const other of [{ iops_max: 10 }, { thick: true }, { compress: true }]) {
    const { data } = await failure(create({ ...other, if_absent: true }), 'exists')
    assert.equal([data?.differs], Object.keys(other))
  }
  assert.equal((await show()).settings, settings)
})

test('if_absent finishes the creation of a thick volume that was interrupted', async () => {
  const { data } = fixture
  // The peer stops after the first of its proposals.
  data.overrides.set('propose', ({ command }) => {
    if (data.state!.volumes.length > 0) throw new Error('stopped')
    return { outcome: data.apply(command as never), index: data.state!.index }
  })
  await failure(create({ thick: true, weight: 7 }), 'internal')
  data.overrides.delete('propose')
  assert.not((await show()).thick)
  answerReservations(0)
  assert.ok((await create({ thick: true, weight: 7, if_absent: true })).thick)
})

test('a limited caller gets no setting through the common request that its own route denies', async () => {
  const { volumes } = fixture.services
  await fixture.api.call('policy.set', { params: { name: 'default' }, body: { iops_max: 100 } })
  const operator = { token: 't', role: 'operator', prefix: null } as Caller
  const tenant = { ...operator, prefix: 'db' }
  await volumes.create({ ...params, ...shape, weight: 100, iops_max: null, protect: true }, tenant)
  for (const values of [{ weight: 200 }, { snapshot_space_max: '1G' }, { iops_max: 101 }]) {
    await failure(volumes.create({ name: 'db2', ...shape, ...values }, tenant), 'denied')
    await failure(volumes.set('db', { compress: true, ...values }, tenant), 'denied')
  }
  await failure(volumes.set('db', { protect: false }, operator), 'denied')
  assert.is((await volumes.set('db', { iops_max: 99 }, tenant)).limits.iops_max, 99)
  await failure(volumes.set('db', { iops_max: null }, tenant), 'denied')
})

test('a project counts a volume that is created together with its settings', async () => {
  await fixture.services.projects.create('lab', null, { volumes_max: 1 })
  await create({ name: 'lab-a', weight: 7 })
  await failure(create({ name: 'lab-b', weight: 7 }), 'no_space')
})

test('a schedule that another request has just added is no change', async () => {
  await create()
  const body = { every_ms: 60_000, keep: [{ period_ms: 60_000, count: 1 }], lock_ms: null }
  // The other request has not yet recorded what the volume is owed.
  await fixture.services.schedules.add('db', body, true)
  const reply = await fixture.api.call('schedule.add', { params, body: { ...body, replace: true } })
  assert.is((reply as { changed?: boolean }).changed, false)
})

test('an increment is not added to a size that has changed meanwhile', async () => {
  await create()
  const resize = (size: number) =>
    fixture.api.call('volume.resize', { params, body: { size, if_size: 2 ** 20 } })
  await resize(2 ** 21)
  assert.match((await failure(resize(2 ** 21), 'conflict')).message, 'resized meanwhile, to 2')
})

test.run()
