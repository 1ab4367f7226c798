// Tests what a token cannot do: outlast its revocation, escape through the tokens that it creates,
// or crowd other callers out of the history. test/e2e/sites covers data channels.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ApiClient } from '../../../src/api/client.ts'
import type { Role } from '../../../src/common/roles.ts'
import { before } from '../../helpers/before.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { type RemoteFixture, startRemoteApi } from '../../helpers/fixtures/remote-fixture.ts'
import { PretendError } from '../../helpers/pretend-data.ts'
import { until } from '../../helpers/until.ts'

const test = suite('tokens')
const hourMs = 3_600_000
const state = threePeers()
let p1: RemoteFixture
let p2: RemoteFixture

before(test, async () => {
  state.time_ms = Date.now()
  p1 = await startRemoteApi(state, 1)
  p2 = await startRemoteApi(state, 2)
  await p1.mutate(() => undefined)
})
test.after(async () => {
  for (const peer of [p1, p2]) await peer.close()
})

async function create(creator: ApiClient, name: string, role: Role = 'admin', ttl_ms = hourMs) {
  const view = await creator.call('token.create', { body: { name, role, ttl_ms } })
  await p2.mutate(() => undefined)
  await p1.mutate(() => undefined)
  return { ...view, api: p1.clientWith(view.token) }
}

/** Returns the reports that `peer` has sent for the history. Reading it sends the waiting ones. */
async function reportsOf(peer: RemoteFixture) {
  await peer.api.call('history.list')
  return peer.data.reports
}

/** Starts a transfer on `peer`, and returns once `api` holds it. */
async function hold(api: ApiClient, peer: RemoteFixture) {
  const { sessions } = peer.services.transfers
  const id = await sessions.begin(new AbortController().signal, async () => undefined)
  const ended = sessions.ended(id)
  const error = api.call('transfer.hold', { params: { id } }).catch(thrown => thrown)
  await until('the request', () => peer.logged.some(line => line.includes(id)))
  return { ended, error }
}

test('a token that was created with a token ends with it, also through another peer', async () => {
  const parent = await create(p1.api, 'stolen')
  const child = await create(parent.api, 'child', 'admin', 1_000 * hourMs)
  const grandchild = await create(child.api.onPeer('p2'), 'grandchild', 'admin', 1_000 * hourMs)
  assert.equal([parent.parent, child.parent, grandchild.parent], [null, 'stolen', 'child'])
  assert.equal([child.expires_at, grandchild.expires_at], [parent.expires_at, parent.expires_at])
  await failure(
    grandchild.api.onPeer('p2').call('token.revoke', { params: { name: 'x' } }),
    'not_found',
  )
  const { actor, account } = (await reportsOf(p2)).at(-1)!
  assert.equal([actor, account], ['token grandchild', 'token stolen'])

  const { descendants } = await child.api.call('token.revoke', { params: { name: 'stolen' } })
  assert.equal(descendants, ['child', 'grandchild'])
  await failure(grandchild.api.call('token.whoami'), 'unauthorized')
})

test('a revocation ends a held request, although a new token has taken the name', async () => {
  const { api } = await create(p1.api, 'holder')
  const [direct, forwarded] = [await hold(api, p1), await hold(api.onPeer('p2'), p2)]
  await p1.api.call('token.revoke', { params: { name: 'holder' } })
  await create(p1.api, 'holder')
  assert.is((await direct.error).code, 'unauthorized')
  assert.is((await forwarded.error).code, 'timeout')
  await Promise.all([direct.ended, forwarded.ended])
})

test('an expiry ends a held request', async () => {
  const { error } = await hold((await create(p1.api, 'brief')).api, p1)
  p1.data.time = { time_ms: Date.now() + 2 * hourMs }
  assert.match((await error).message, 'token brief expired')
  p1.data.time = {}
})

test('a peer that lags behind a revocation carries out no change for the token', async () => {
  const { api } = await create(p1.api, 'late')
  p1.data.overrides.set('state.barrier', () => {
    p1.data.apply({ type: 'revoke_api_token', name: 'late' })
    return {}
  })
  const body = { name: 'late', size: 2 ** 20, policy: null, block_size: 512 } as const
  await failure(api.call('volume.create', { body }), 'unauthorized')
  p1.data.overrides.clear()
  assert.not(state.volumes.some(one => one.name === 'late'))
})

test('the repeated creation of a secondary adds nothing to the history', async () => {
  const { api } = await create(p1.api, 'far', 'mirror')
  const body = {
    key: 'a'.repeat(32),
    name: 'm',
    cluster: { id: 'b'.repeat(32), name: 'far' },
    volumes: [{ name: 'copy', size: 2 ** 20, block_size: 512 as const }],
    policy: null,
    every_ms: hourMs,
  }
  for (let count = 0; count < 3; count++) await api.call('replica.create', { body })
  const own = (await reportsOf(p1)).filter(one => one.actor === 'token far')
  assert.equal(
    own.map(one => one.outcome),
    ['started', 'done'],
  )
})

test('a flood of reports without a quorum does not crowd out those of another caller', async () => {
  const { history } = p2.services
  const finish = (actor: string) =>
    history.finish(history.identify({ actor, origin: '', operation: 'x', input: '' }), 'done')
  p2.data.overrides.set('propose', () => {
    throw new PretendError('unavailable', 'there is no leader')
  })
  for (let count = 0; count < 2_200; count++) finish('token flood')
  finish('user root')
  p2.data.overrides.clear()
  await until('the report', async () =>
    (await reportsOf(p2)).some(one => one.actor === 'user root'),
  )
})

test.run()
