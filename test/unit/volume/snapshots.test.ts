// Tests the snapshot API against the real state machine. No head runs here, so only volumes that were
// never attached can be sealed; test/e2e covers the data.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { systemClock } from '../../../src/common/clock.ts'
import { seededRandom } from '../../../src/common/random.ts'
import { parseSize } from '../../../src/common/units.ts'
import { DataClient } from '../../../src/data/client.ts'
import { ClusterPort } from '../../../src/data/cluster-port.ts'
import { ReplicaSizes } from '../../../src/services/cluster/capacity/replica-sizes.ts'
import { cutGroup } from '../../../src/services/volume/snapshots/cut.ts'
import { findVolume } from '../../../src/state/lookups.ts'
import { createPolicy } from '../../helpers/cluster/api.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import {
  makePg,
  makePolicy,
  makeVolume,
  threePeers,
} from '../../helpers/fixtures/cluster-fixture.ts'
import { PretendError } from '../../helpers/pretend-data.ts'

const identity = '1d'.repeat(16)
const test = suite('snapshots')
let fixture: ApiFixture
test.before.each(async () => {
  fixture = await startApi(data => {
    data.state = threePeers()
    data.state.volumes = ['a', 'b'].map((name, index) => ({
      ...makeVolume(index + 1, name),
      head: { epoch: 0, owner: null },
    }))
    data.selfId = 1
    data.hasKernel = true
  })
})
test.after.each(() => fixture.close())

const call: ApiFixture['api']['call'] = (name, input) => fixture.api.call(name, input)
const named = (name: string) => ({ params: { name } })
const record = (name: string) => findVolume(fixture.data.state!, name)
const create = (snapshots: string[], more = {}) =>
  call('snapshot.create', {
    body: { snapshots, keep_ms: null, lock_ms: null, freeze: false, ...more },
  })
const remove = (snapshots: string[], force = false) =>
  call('snapshot.delete', { body: { snapshots, force, dry_run: false } })
const clone = (name: string, names: string[]) =>
  call('volume.clone', { params: { name }, body: { names, policy: null } })
const exportHere = (volume: string) => call('export.create', { body: { volume, kind: 'nbd' } })
const listed = async () => (await call('snapshot.list')).map(one => one.name)

test('1,000 snapshots, clones or deletions are one command each', async () => {
  const names = Array.from({ length: 1_000 }, (_, index) => `n${index}`)
  const snapshots = names.map((name, index) => `${'ab'[index % 2]}@${name}`)
  const created = await create(snapshots)
  assert.equal(
    created.map(one => one.name),
    snapshots,
  )
  assert.is(new Set(created.map(one => one.group)).size, 1)
  assert.is((await clone('a@n0', names)).length, 1_000)
  await remove(snapshots)
  assert.is(fixture.data.proposals.length, 3)
})

test('bad names are refused with a next step, and change nothing', async () => {
  const longest = `a@${'s'.repeat(63)}`
  await create(['a@s', longest])
  await call('volume.rename', { ...named('a'), body: { name: 'v'.repeat(63) } })
  await call('snapshot.show', named(longest.replace('a', 'v'.repeat(63))))
  await call('volume.rename', { ...named('v'.repeat(63)), body: { name: 'a' } })
  const errors = [
    await failure(create(['b@s', 'a@s']), 'exists'),
    await failure(create(['b@s', 'b@s']), 'usage'),
    await failure(create(['b']), 'usage'),
    await failure(create(['b@Monday']), 'usage'),
    await failure(create(['c@s']), 'not_found'),
    await failure(remove(['a@s', 'a@t']), 'not_found'),
    await failure(exportHere('a@t'), 'not_found'),
    await failure(clone('a@s', ['c', 'b']), 'exists'),
    await failure(call('volume.flatten', named('b')), 'conflict'),
    await failure(call('volume.resize', { ...named('a@s'), body: { size: 2 ** 31 } }), 'usage'),
  ]
  assert.ok(errors.every(error => error.next))
  assert.equal(await listed(), ['a@s', longest])
  assert.is((await call('volume.list')).length, 2)
})

test('a locked or exported snapshot protects itself and its volume', async () => {
  await fixture.mutate(state => Object.assign(state, { time_ms: Date.now() }))
  await create(['a@s'], { lock_ms: 3_600_000 })
  await create(['b@s'])
  await exportHere('b@s')
  for (const [volume, code, text] of [
    ['a', 'refused', 'a@s is locked until'],
    ['b', 'busy', 'b@s is exported on p1'],
  ] as const) {
    assert.match((await failure(remove([`${volume}@s`], true), code)).message, text)
    assert.match((await failure(call('volume.delete', named(volume)), code)).message, text)
  }
  const rename = call('volume.rename', { ...named('b'), body: { name: 'c' } })
  assert.match((await failure(rename, 'busy')).next!, 'shoal export delete b@s')
  assert.is((await call('export.delete_of_volume', named('b@s'))).volume, 'b@s')
  await failure(call('export.delete_of_volume', named('b@s')), 'not_found')
  await call('volume.delete', named('b'))
  assert.equal(await listed(), ['a@s'])
})

test('a snapshot that is attached on a dead peer can be deleted by force', async () => {
  await create(['a@s'])
  const body = { volume: 'a@s', via: 'auto', read_only: false, queues: 0 } as const
  await call('device.attach', { body })
  assert.is(fixture.data.calls.find(one => one.method === 'volume.attach')!.params.read_only, true)
  await exportHere('a@s')
  await fixture.mutate(state => Object.assign(state.peers[0]!, { state: 'down' }))
  assert.match((await failure(remove(['a@s']), 'busy')).next!, 'snapshot delete a@s --force')
  await remove(['a@s'], true)
  assert.equal([fixture.data.state!.readers, await listed()], [[], []])
})

test("a snapshot is exported or attached although a job's reader ends at that moment", async () => {
  await create(['a@s', 'b@s'])
  const { data } = fixture
  for (const method of ['export.create', 'volume.attach']) {
    data.overrides.set(method, ({ volume }) => {
      data.overrides.delete(method)
      data.state!.readers = data.state!.readers.filter(one => one.name !== volume)
      data.changed()
      throw new PretendError('not_found', `there is no volume '${volume}'`)
    })
  }
  await exportHere('a@s')
  const body = { volume: 'b@s', via: 'auto', read_only: false, queues: 0 } as const
  await call('device.attach', { body })
  assert.equal(
    data.state!.readers.map(one => one.attachments.length),
    [1, 1],
  )
  await failure(exportHere('a@absent'), 'not_found')
})

test('an attached volume is neither rolled back nor frozen from elsewhere', async () => {
  await create(['a@s'])
  await exportHere('a')
  const how = { via: 'ublk', read_only: false, queues: 0, takeover: null } as const
  fixture.data.apply({ type: 'attach', volume: 2, peer: 2, ...how })
  await failure(
    call('snapshot.rollback', { ...named('a@s'), body: { undo: true, dry_run: false } }),
    'busy',
  )
  assert.match((await failure(create(['a@t'], { freeze: true }), 'conflict')).why!, 'exported')
  assert.match((await failure(create(['b@t'], { freeze: true }), 'conflict')).next!, '--peer p2')
})

test('a request cannot claim that a snapshot was frozen', async () => {
  const labels = { 'shoal.consistency': 'frozen' }
  await failure(create(['a@s'], { labels }), 'usage')
  await create(['a@s'])
  await failure(call('snapshot.label', { ...named('a@s'), body: { labels } }), 'usage')
})

test('a clone is never blank, and retains its deleted parent', async () => {
  fixture.data.overrides.set('volume.usage', () => ({ written_bytes: { 1: 0, 2: 0, 3: 0 } }))
  await create(['a@s'])
  await clone('a@s', ['c'])
  assert.equal(await call('volume.blank', named('c')), { blank: false })
  await call('volume.delete', { ...named('a'), query: { purge: true } })
  const [parent, , child] = await call('volume.list')
  assert.is(parent!.state, 'retained')
  assert.equal(child!.parent, {
    snapshot: 'a@s',
    deleted: true,
    flattening: false,
    weaker_policy: null,
    unencrypted: false,
  })
  assert.equal(await listed(), [])
  assert.equal((await call('snapshot.list', { query: { all: true } }))[0]!.clones, ['c'])
  await call('volume.flatten', named('c'))
  assert.is((await call('task.show', { params: { id: 'flatten-c' } })).state, 'running')
})

test('capacity figures include snapshots, and volumes that only clones retain', async () => {
  await create(['a@s'])
  const state = fixture.data.state!
  const used = 8 * 2 ** 30
  const spaces = new Map([1, 2, 3].map(disk => [disk, { used, free: used }]))
  assert.is(new ReplicaSizes(state, spaces).totalOf(state.policies[0]!), used)
  await createPolicy(fixture.api, 'other', { copies: 3, pg_count: 4 })
  await call('volume.clone', { ...named('a@s'), body: { names: ['c'], policy: 'other' } })
  for (const name of ['a', 'b'])
    await call('volume.delete', { ...named(name), query: { purge: true } })
  const usedAfter = async (...replied: number[]) => {
    const disks = Object.fromEntries(replied.map(disk => [disk, { 1: 8192 }]))
    fixture.data.overrides.set('policy.usage', () => ({ disks }))
    return (await call('capacity.show')).policies.flatMap(one => [one.used, one.used_is_estimate])
  }
  assert.equal(await usedAfter(1, 2, 3), [8192, false, 0, false])
  assert.equal(await usedAfter(1), [8192, true, 0, true])
  assert.equal(await usedAfter(), [null, false, null, false])
})

test('a merge can be paused but not cancelled, also after its volume was deleted', async () => {
  for (const name of ['a@1', 'a@2']) await create([name])
  await clone('a@2', ['c'])
  await remove(['a@1'])
  const params = { id: 'merge-a' }
  assert.is((await call('task.pause', { params })).state, 'paused')
  assert.is(record('a').job, null)
  assert.match((await failure(call('task.cancel', { params }), 'refused')).next!, 'task pause')
  await call('volume.delete', { ...named('a'), query: { purge: true } })
  const task = await call('task.show', { params: { id: 'reclaim-1' } })
  assert.equal([task.state, task.message!.startsWith('a (deleted)')], ['running', true])
})

test('a deleted snapshot passes its space on, and a stalled merge shows why', async () => {
  for (const name of ['a@1', 'a@2', 'a@3']) await create([name])
  const sizes = record('a').tree.layers.map(({ id }, index) => [id, 4096 << index])
  const usage = { layer_bytes: Object.fromEntries(sizes), root_bytes: 0, root_bytes_max: 1 }
  fixture.data.overrides.set('store.usage', () => ({ disks: { 1: usage, 3: usage } }))
  await remove(['a@2'])
  assert.equal(
    (await call('snapshot.list')).map(one => one.used),
    [4096, 8192 + 16384],
  )
  await fixture.mutate(() =>
    Object.assign(record('a').sweeps.merge.progress, { percent: 40, stall: 'no_space' }),
  )
  const task = await call('task.show', { params: { id: 'merge-a' } })
  assert.equal([task.state, task.done], ['blocked', 40])
  assert.match(task.message!, /1 layer .* a disk is full/)
})

test('snapshots and clones are refused above 75 % of the tables, but deletions are not', async () => {
  const fill = (root_bytes: number) => {
    const disks = { 2: { layer_bytes: {}, root_bytes, root_bytes_max: 100 } }
    fixture.data.overrides.set('store.usage', () => ({ disks }))
  }
  fill(75)
  await create(['a@s'])
  fill(76)
  assert.match((await failure(create(['a@t']), 'no_space')).message, 'disk 2 on p2 is 76 % full')
  await failure(clone('a@s', ['c']), 'no_space')
  await remove(['a@s'])
})

test('an aborted group is begun again, and abandoned when its caller goes', async () => {
  await exportHere('a')
  const socketPath = `${fixture.dir}/run/data.sock`
  const onEvent = () => cluster.invalidate()
  const init = { socketPath, clock: systemClock, onEvent, onClose: () => undefined }
  const { client } = await DataClient.connect(init)
  const cluster = new ClusterPort(client, { clock: systemClock, random: seededRandom(2) })
  const caller = new AbortController()
  const seen: string[] = []
  fixture.data.overrides.set('propose', ({ command }) => {
    const { type, commands } = command as { type: string; commands?: { type: string }[] }
    const outcome = fixture.data.apply(command as never)
    // The history records the export in the background, at any time.
    if (type === 'record_requests') return { outcome, index: 1 }
    seen.push(...(commands?.map(one => one.type) ?? [type]))
    const [group] = fixture.data.state!.snapshot_groups
    if (seen.length === 1) fixture.data.apply({ type: 'abort_snapshots', group: group!.id })
    else caller.abort()
    return { outcome, index: 1 }
  })
  const times = { keep_ms: null, lock_ms: null, schedule_ms: null }
  const cut = cutGroup(
    cluster,
    { type: 'begin_snapshots', snapshots: [{ volume: 1, name: 's', identity }], ...times },
    { clock: systemClock, timeoutMs: 600_000, signal: caller.signal },
  )
  assert.match((await failure(cut, 'unavailable')).why!, 'the head of a on p1')
  client.close()
  assert.equal(seen, ['begin_snapshots', 'begin_snapshots', 'abort_snapshots'])
  assert.equal(record('a').tree.snapshots, [])
})

test('a schedule is added once, and cannot be changed by accident', async () => {
  const add = (count: number) =>
    call('schedule.add', {
      ...named('a'),
      body: { every_ms: 60_000, keep: [{ period_ms: 60_000, count }] },
    })
  await failure(add(5_000), 'bad_request')
  assert.equal([await add(3)], [await add(3)])
  await failure(add(2), 'exists')
  assert.equal((await call('volume.show', named('a'))).schedules, await call('schedule.list'))
  await failure(call('schedule.remove', { ...named('a'), query: { every_ms: 1_000 } }), 'not_found')
  assert.is((await call('schedule.remove', named('a'))).length, 1)
  assert.equal(await call('schedule.list'), [])
})

test("a snapshot of the target's own schedule does not pass for a received one", async () => {
  const [every_ms, to] = [3_600_000, 'auto-1h-20300101-000000']
  const body = {
    volume: 'a',
    from: 's',
    to,
    size: 4096,
    identities: null,
    policy: null,
    block_size: 512,
  } as const
  const refusal = () => failure(call('transfer.receive', { body }), 'conflict')
  await create(['a@s'])
  const keep = [{ period_ms: every_ms, count: 3 }]
  await call('schedule.add', { ...named('a'), body: { every_ms, keep } })
  assert.match((await refusal()).next!, 'schedule remove a@1h')
  const times = { keep_ms: null, lock_ms: null, schedule_ms: every_ms }
  fixture.data.apply({
    type: 'begin_snapshots',
    snapshots: [{ volume: 1, name: to, identity }],
    ...times,
  })
  await call('schedule.remove', named('a'))
  assert.match((await refusal()).message, 'taken by a schedule')
})

test('an export is reported only once the data process serves it', async () => {
  let queries = 0
  fixture.data.overrides.set('device.list', () =>
    ++queries < 3 ? [] : [{ volume_id: 1, exported: true }],
  )
  await exportHere('a')
  assert.is(queries, 3)
})

test('a clone names the weaker policy that holds its inherited data', async () => {
  const weak = {
    ...makePolicy(2, 'weak'),
    redundancy: { replicas: { copies: 2 } },
    pgs: [makePg(0, [1, 2])],
  }
  await fixture.mutate(state => {
    state.policies.push(weak)
    Object.assign(record('b'), { policy: 2, pg_count: 1 })
  })
  await create(['a@s', 'b@s'])
  const weakerOf = async (name: string, names: string[], policy: string) =>
    (await call('volume.clone', { params: { name }, body: { names, policy } }))[0]!.parent!
      .weaker_policy
  assert.is(await weakerOf('b@s', ['up'], 'default'), 'weak')
  assert.is(await weakerOf('a@s', ['down'], 'weak'), null)
})

test('the size that is suggested for an invalid one is accepted', async () => {
  const resize = (size: number) => call('volume.resize', { ...named('a'), body: { size } })
  const { next } = await failure(resize(7_000_000_001), 'bad_request')
  assert.is((await resize(parseSize(next!.replace('for example ', '')))).size, 6676 * 2 ** 20)
})

test('the space of more snapshots than fit into a URL can be requested', async () => {
  await create(['a@s'])
  const snapshots = [...Array.from({ length: 5000 }, () => 'a@s'), 'a@missing']
  const error = await failure(call('snapshot.space', { body: { snapshots } }), 'not_found')
  assert.match(error.message, 'missing')
})

test.run()
