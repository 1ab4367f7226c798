// Tests transactions through the real state machine. test/unit/api/serial-outcomes.test.ts covers each route.
import { once } from 'node:events'
import { request } from 'node:http'
import { join } from 'node:path'
import { json } from 'node:stream/consumers'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Command } from '../../../src/data/command.ts'
import { Collection } from '../../../src/data/documents.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { findVolume } from '../../../src/state/lookups.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { partsOf } from '../../helpers/fixtures/apply-command.ts'
import { makeVolume, threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { PretendError } from '../../helpers/pretend-data.ts'

const test = suite('transactions')
const notes = new Collection<number>('note')
const peers: ApiFixture[] = []
const GiB = 2 ** 30

test.before.each(async () => {
  const state = { ...threePeers(), volumes: [makeVolume(1, 'db'), makeVolume(2, 'other')] }
  for (const selfId of [1, 2])
    peers.push(await startApi(data => Object.assign(data, { state, selfId })))
})
test.after.each(() => Promise.all(peers.splice(0).map(one => one.close())) as never)

/** Returns how often a transaction that calls `read` runs if `other` commits before it. */
async function runsOf(read: (state: ClusterState) => unknown, other: Command): Promise<number> {
  const { cluster, data } = peers[0]!
  let runs = 0
  await cluster.change(state => {
    read(state)
    if (++runs === 1) assert.ok('applied' in data.apply(other))
    return { type: 'record_event', severity: 'info', code: 'test', message: '', subject: 'cluster' }
  })
  return runs
}

test('a transaction that has read the state can write a batch', async () => {
  const { cluster, data } = peers[0]!
  await cluster.change(state => {
    const writes = [notes.write(state, 'a', 1)]
    return { type: 'batch', commands: [{ type: 'write_documents', writes }] }
  })
  assert.equal([...notes.all(data.state!).values()], [1])
})

test('a transaction runs again only if something that it has read has changed', async () => {
  let weight = 1
  const weigh = (volume: number) =>
    ({ type: 'set_volume_weight', volume, weight: weight++ }) as const
  const note = (name: string) => notes.patch(peers[0]!.data.state!, name, { at: weight++ } as never)
  const weightOfDb = (state: ClusterState) => findVolume(state, 'db').weight
  assert.is(await runsOf(weightOfDb, weigh(1)), 2)
  assert.is(await runsOf(weightOfDb, weigh(2)), 1)
  assert.is(await runsOf(state => findVolume(state, 'db').size_bytes, weigh(1)), 1)
  assert.is(await runsOf(state => state.volumes.map(one => ({ ...one })), weigh(2)), 2)
  assert.is(await runsOf(state => notes.get(state, 'a'), note('b')), 1)
  assert.is(await runsOf(state => notes.all(state), note('b')), 2)
  assert.is(await runsOf(() => peers[0]!.cluster.state().then(weightOfDb), weigh(1)), 2)
})

test('a reply describes its own commit, although the volume is renamed at once', async () => {
  const { api, data } = peers[0]!
  data.overrides.set('propose', ({ command }) => {
    const reply = { outcome: data.apply(command as Command), index: data.state!.index }
    if (partsOf(command as Command)[0]!.type === 'resize_volume')
      data.apply({ type: 'rename_volume', volume: 1, name: 'later' })
    return reply
  })
  const { name, size } = await api.call('volume.resize', {
    params: { name: 'db' },
    body: { size: 2 * GiB },
  })
  assert.equal([name, size, data.state!.volumes[0]!.name], ['db', 2 * GiB, 'later'])
})

/** Sends a request with an Idempotency-Key to a peer, and returns the body of its reply. */
async function post(at: number, key: string, path: string, body: object) {
  const headers = { 'idempotency-key': key, 'content-type': 'application/json' }
  const socketPath = join(peers[at]!.dir, 'api.sock')
  const sent = request({ socketPath, method: 'POST', path, headers })
  sent.end(JSON.stringify(body))
  const [response] = await once(sent, 'response')
  return (await json(response)) as { token: string; name: string; data?: { is_repeated: true } }
}

test('a repeated export is not applied again, although the data process commits it', async () => {
  await post(0, 'one', '/v1/exports', { volume: 'db' })
  assert.ok((await post(1, 'one', '/v1/exports', { volume: 'db' })).data?.is_repeated)
})

test('simultaneous requests with one key create one join token', async () => {
  await Promise.all([0, 1].map(at => post(at, 'one', '/v1/cluster/token', {})))
  const calls = peers.flatMap(one => one.data.calls)
  assert.is(calls.filter(one => one.method === 'cluster.token').length, 1)
})

test('a request for a join token that has failed can be repeated with its key', async () => {
  peers[0]!.data.overrides.set('cluster.token', () => {
    throw new PretendError('unavailable', 'not now')
  })
  assert.not.ok((await post(0, 'one', '/v1/cluster/token', {})).token)
  assert.ok((await post(1, 'one', '/v1/cluster/token', {})).token)
})

function reportUsage(at: number, overcommitted_bytes: number): void {
  const usage = { reservations_index: Number.MAX_SAFE_INTEGER, overcommitted_bytes }
  peers[at]!.data.overrides.set('store.usage', () => ({ disks: { 1: usage, 2: usage, 3: usage } }))
}

test('a request whose reservation has failed can be repeated with its key', async () => {
  const send = () => post(0, 'one', '/v1/volumes/db/settings', { thick: true })
  reportUsage(0, 1)
  assert.match(JSON.stringify(await send()), 'no_space')
  reportUsage(0, 0)
  assert.is((await send()).name, 'db')
})

test('of two simultaneous requests that reserve space, only one changes the volume', async () => {
  for (const at of [0, 1]) reportUsage(at, 0)
  const request = { params: { name: 'db' }, body: { thick: true } }
  const replies = await Promise.all(peers.map(one => one.api.call('volume.set', request)))
  assert.equal(replies.map(one => (one as { changed?: boolean }).changed).sort(), [false, true])
})

test('an export that a deletion overtakes names the volume', async () => {
  const { api, data } = peers[0]!
  data.overrides.set('export.create', () => {
    data.apply({ type: 'recycle_volume', volume: 1 })
    throw new PretendError('invalid', 'volume: it is in the recycle bin', {
      code: 'invalid',
      fault: 'recycled',
    })
  })
  const request = api.call('export.create', { body: { volume: 'db' } as never })
  assert.match((await failure(request, 'not_found')).message, 'db')
})

test('a repetition that fails because of the first request says that it is one', async () => {
  const body = { name: 'pager', webhook: 'http://127.0.0.1:1/hook' }

  const second = peers[1]!.services.alerts
  const addTarget = second.addTarget.bind(second)
  second.addTarget = async wanted => {
    await post(0, 'one', '/v1/alerts/targets', body)
    await peers[1]!.cluster.catchUp()
    return addTarget(wanted)
  }
  assert.ok((await post(1, 'one', '/v1/alerts/targets', body)).data?.is_repeated)
})

test('an export is taken back if a rename has preceded its commit', async () => {
  const { api, data } = peers[0]!
  data.overrides.set('export.create', params => {
    data.overrides.clear()
    data.apply({ type: 'rename_volume', volume: 1, name: 'later' })
    return data.answer('export.create', { ...params, volume: 'later' })
  })
  await failure(api.call('export.create', { body: { volume: 'db' } as never }), 'not_found')
  assert.equal(data.state!.exports, [])
})

test('a request with an Idempotency-Key is applied once, through any peer', async () => {
  const send = (at: number, key: string) =>
    post(at, key, '/v1/tokens', { name: 'ci', role: 'viewer' })
  const first = await send(0, 'one')
  assert.match(first.token, /^shoal_/)
  await peers[0]!.api.call('token.revoke', { params: { name: 'ci' } })
  assert.equal(await send(0, 'one'), first)
  assert.match(JSON.stringify(await send(1, 'one')), '"is_repeated":true')
  assert.equal(peers[0]!.data.state!.api_tokens, [])
  assert.is((await send(1, 'two')).name, 'ci')
})

test('a policy that a project permits cannot be deleted, and the refusal names the project', async () => {
  const { api } = peers[0]!
  await api.call('policy.create', { body: { name: 'gold', copies: 2 } as never })
  await api.call('project.create', { body: { name: 'shop', prefix: null, policies: ['gold'] } })
  const { message } = await failure(api.call('policy.delete', { params: { name: 'gold' } }), 'busy')
  assert.is(message, 'policy gold is used by project shop')
})

test.run()
