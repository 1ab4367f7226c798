// Tests the advice around the recycle bin, and the recording of requests, through the API.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { PretendError } from '../../helpers/pretend-data.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

const test = suite('recycle bin')
const named = (name: string) => ({ params: { name } })
let fixture: ApiFixture

test.before.each(async () => {
  fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
})
test.after.each(() => fixture.close())

function create(name: string, labels = {}) {
  const body = { name, size: 2 ** 20, policy: null, block_size: 512, labels } as const
  return fixture.api.call('volume.create', { body })
}

async function recycle(name: string): Promise<string> {
  return (await fixture.api.call('volume.delete', named(name)))!.name
}

test('a name that several deleted volumes had is refused', async () => {
  await create('db')
  const first = await recycle('db')
  await create('db')
  await recycle('db')
  await failure(fixture.api.call('volume.purge', named('db')), 'conflict')
  await fixture.api.call('volume.purge', named(first))
  const missing = await failure(fixture.api.call('volume.show', named('db')), 'not_found')
  assert.match(missing.next!, 'shoal volume restore db~')
  assert.is((await fixture.api.call('volume.restore', named('db'))).name, 'db')
})

test('a restored volume does not take the place of its successor in containers', async () => {
  await create('db', { 'docker.name': 'db' })
  await recycle('db')
  await create('db-new', { 'docker.name': 'db' })
  await failure(fixture.api.call('volume.restore', named('db')), 'exists')
  const old = await fixture.api.call('volume.restore', { ...named('db'), body: { name: 'old' } })
  assert.equal(old.labels, { 'docker.name': 'old' })
})

test('a full disk and a policy that is in use point to the bin', async () => {
  await create('db')
  const name = await recycle('db')
  const used = await failure(fixture.api.call('policy.delete', named('default')), 'busy')
  assert.match(used.next!, `shoal volume purge ${name}`)
  fixture.data.localDisk = { stats: { used_bytes: 2 ** 30, writable_bytes: 4096 } }
  const { reasons } = await fixture.api.call('status.show')
  const full = reasons.find(one => /^disk_.*full$/.test(one.code))
  assert.match(full!.next!, 'the recycle bin holds 1 deleted volume')
})

const snapshot = (name: string) =>
  fixture.api.call('snapshot.create', {
    body: { snapshots: [name], keep_ms: null, lock_ms: null, freeze: false },
  })
const keepSnapshots = (name: string) =>
  fixture.api.call('volume.delete', { ...named(name), query: { keep_snapshots: true } })

test('the CLI deletes a kept snapshot, and says what else can be done with one', async () => {
  await create('db')
  await snapshot('db@s')
  const kept = `${(await keepSnapshots('db'))!.name}@s`
  const run = (...args: string[]) =>
    runShoal(['snapshot', ...args, '--server', `unix:${fixture.api.socketPath}`])
  assert.match((await run('send', kept)).stderr, `shoal volume clone ${kept} `)
  assert.is((await run('delete', kept, '--confirm', 's')).stdout, `deleted ${kept}\n`)
})

test('snapshots are not kept beyond their volume while they cannot be cloned', async () => {
  await create('v0')
  for (let generation = 0; generation < 8; generation++) {
    await snapshot(`v${generation}@s`)
    await keepSnapshots(`v${generation}`)
    const body = { names: [`v${generation + 1}`], policy: null }
    await fixture.api.call('volume.clone', { ...named(`v${generation}~${generation + 1}@s`), body })
  }
  await snapshot('v8@s')
  assert.match((await failure(keepSnapshots('v8'), 'busy')).next!, 'flatten-v8')
  await fixture.mutate(state => {
    state.volumes.at(-1)!.parent = null
  })
  await keepSnapshots('v8')
})

test('a deletion is recorded before it runs', async () => {
  await create('db')
  await recycle('db')
  const proposals = fixture.data.calls.map(call => JSON.stringify(call.params))
  const start = proposals.findIndex(one => /volume\.delete.*"started"/.test(one))
  assert.ok(start >= 0 && start < proposals.findIndex(one => one.includes('recycle_volume')))
})

test('a report that times out is sent again under the same ID', async () => {
  fixture.data.overrides.set('propose', () => {
    throw new PretendError('timeout', 'the outcome is unknown')
  })
  await failure(create('db'), 'timeout')
  await fixture.api.call('history.list')
  fixture.data.overrides.delete('propose')
  await fixture.api.call('history.list')
  assert.equal(
    fixture.data.reports.map(one => one.outcome),
    ['failed'],
  )
  const attempts = fixture.data.calls.filter(call =>
    JSON.stringify(call).includes('record_requests'),
  )
  assert.ok(attempts.length > 1)
  assert.is(new Set(attempts.map(call => call.params.proposal_id)).size, 1)
})

test.run()
