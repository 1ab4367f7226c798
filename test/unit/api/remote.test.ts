// Tests the remote API over real TLS: tokens, auditing, forwarding and bad input. access-table.test.ts
// covers the role of each route.
import { X509Certificate } from 'node:crypto'
import { once } from 'node:events'
import { truncateSync, writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { attemptsMax, FailedAttempts, windowMs } from '../../../src/api/access/failed-attempts.ts'
import { ApiClient } from '../../../src/api/client.ts'
import { resolveServer } from '../../../src/cli/server-address.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { type Role, roles } from '../../../src/common/roles.ts'
import {
  certificateTime,
  createCa,
  issueCertificates,
} from '../../../src/services/remote-api/issuance.ts'
import { defaultLimits, TlsListener } from '../../../src/services/remote-api/listener.ts'
import { before } from '../../helpers/before.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { type RemoteFixture, startRemoteApi } from '../../helpers/fixtures/remote-fixture.ts'
import { SteppedClock } from '../../helpers/fixtures/stepped-clock.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

const test = suite('remote API')
const json = { 'content-type': 'application/json' }
const bearer = (token: string) => ({ authorization: `Bearer ${token}` })
const state = threePeers()
const tokens = {} as Record<Role, string>
let p1: RemoteFixture

before(test, async () => {
  p1 = await startRemoteApi(state, 1, { 'api.remote_provisioning': true })
  for (const role of roles) tokens[role] = await p1.createToken(role, role)
})
test.after(() => p1.close())

test('an operator can drain a disk, but cannot weaken a policy', async () => {
  const send = (change: object) =>
    p1.send(
      'POST /v1/placement/changes',
      { ...bearer(tokens.operator), ...json },
      JSON.stringify({ change }),
    )
  const weaken = await send({ type: 'policy_set', policy: 'default', change: { copies: 1 } })
  assert.is(weaken.status, 403)
  const drain = await send({ type: 'disk_state', disk: 9, state: 'draining' })
  assert.match(drain.body, 'disk 9')
})

/** Returns the newest report for the history. Reading the history sends the waiting ones. */
async function lastReport(peer = p1) {
  await peer.api.call('history.list')
  return peer.data.reports.at(-1)!
}

test('a change is recorded with the name of its token, and secrets are not', async () => {
  const api = p1.clientWith(tokens.operator)
  assert.equal(await api.call('token.whoami'), { name: 'operator', role: 'operator' })
  const body = { name: 'db', size: 2 ** 20, policy: null, block_size: 512 } as const
  await api.call('volume.create', { body })
  const created = await lastReport()
  assert.equal([created.actor, created.origin], ['token operator', '127.0.0.1'])
  assert.equal([created.operation, created.outcome], ['volume.create', 'done'])
  assert.match(created.input, '{"name":"db","size":1048576')
  const admin = p1.clientWith(tokens.admin)
  await failure(admin.call('cluster.join', { body: { token: 'join-secret' } }), 'refused')
  assert.is((await lastReport()).error, 'refused: the token has expired')
  await failure(admin.call('token.revoke', { params: { name: tokens.viewer } }), 'not_found')
  const markup = { ...body, name: `<b>\n${'é'.repeat(2_000)}` }
  await failure(api.call('volume.create', { body: markup }), 'usage')
  assert.match((await lastReport()).input, /^[ -~]+ \[cut from \d+ characters]$/)
  const kept = JSON.stringify([state, p1.logged, p1.data.reports])
  for (const secret of [...Object.values(tokens), 'join-secret']) assert.not.match(kept, secret)
})

test('only an administrator makes a deletion final, and each attempt is recorded', async () => {
  const [api, params] = [p1.clientWith(tokens.operator), { name: 'db' }]
  for (const attempt of [
    () => api.call('volume.delete', { params, query: { purge: true } }),
    () => api.call('volume.purge', { params }),
    () => api.call('volume.set', { params, body: { protect: false } }),
  ]) {
    const { message } = await failure(attempt(), 'denied')
    const { actor, outcome, error } = await lastReport()
    assert.equal([actor, outcome, error], ['token operator', 'refused', `denied: ${message}`])
  }
  await p1.send('GET /v1/volumes', bearer('shoal_wrong'))
  assert.is((await lastReport()).actor, 'unknown')
})

test('a change with input that its route does not declare is not carried out', async () => {
  const headers = { ...bearer(tokens.operator), ...json, 'content-length': '16' }
  const responses = [
    await p1.send('DELETE /v1/volumes/db', headers, '{"dry_run":true}'),
    await p1.send('DELETE /v1/volumes/db?dry_run=true', bearer(tokens.operator)),
    await p1.send('DELETE /v1/devices/db?forse=true', bearer(tokens.operator)),
  ]
  assert.equal(
    responses.map(({ status, body }) => `${status} ${JSON.parse(body)?.message}`),
    [
      '400 this route takes no body',
      '400 unknown query parameter dry_run',
      '400 unknown query parameter forse',
    ],
  )
  assert.is.not((await p1.api.call('volume.show', { params: { name: 'db' } })).state, 'deleting')
})

test('a body in the default format of curl gets the missing header as its next step', async () => {
  const headers = { ...bearer(tokens.admin), 'content-type': 'application/x-www-form-urlencoded' }
  const { body } = await p1.send('POST /v1/volumes', headers, '{}')
  assert.match(JSON.parse(body).hint, 'Content-Type: application/json')
})

test('malformed and oversized requests get a problem description', async () => {
  const headers = { ...bearer(tokens.admin), ...json }
  const oversized = { ...headers, 'content-length': String(2 ** 21) }
  const responses = [
    await p1.send('POST /v1/volumes', headers, '{"name":'),
    await p1.send('GET /v1/volumes/%zz', headers),
    await p1.send('POST /v1/volumes', oversized, '{'),
    await p1.send(`GET /v1/volumes?label=${'a'.repeat(2 ** 17)}`, headers),
  ]
  assert.equal(
    responses.map(({ status, body }) => `${status} ${JSON.parse(body).code}`),
    ['400 bad_request', '400 bad_request', '413 too_large', '413 too_large'],
  )
})

test('the advice and the prompt to wipe a remote disk name its peer', async () => {
  const probe = { size: 2 ** 30, kind: 'raw', found: { type: 'ext4' }, refusal: 'it holds ext4' }
  p1.data.overrides.set('disk.probe', () => probe)
  const [path, caFile] = [join(p1.dir, 'disk'), peerPaths(p1.dir).caCertificate]
  writeFileSync(path, '')
  truncateSync(path, probe.size)
  const target = ['--server', p1.url, '--ca-file', caFile, '--peer', 'p1']
  const add = (...flags: string[]) =>
    runShoal(['disk', 'add', ...target, path, ...flags], { env: { SHOAL_TOKEN: tokens.admin } })
  const [refused, unconfirmed] = await Promise.all([add(), add('--wipe')])
  assert.match(refused.stderr, `shoal disk add ${target.join(' ')} ${path} --wipe`)
  assert.match(unconfirmed.stderr, `destroy the contents of ${path} on p1`)
})

test('a revoked token loses its event stream, and an expired one is rejected', async () => {
  const api = p1.clientWith(await p1.createToken('watcher', 'viewer'))
  const events = (await api.events(state.events.at(-1)!.id))[Symbol.asyncIterator]()
  const brief = p1.clientWith(await p1.createToken('brief', 'viewer'))
  assert.is((await events.next()).value.subject, 'token brief')
  await p1.api.call('token.revoke', { params: { name: 'watcher' } })
  await failure(events.next(), 'unreachable')
  await failure(api.events(0), 'unauthorized')
  await p1.mutate(() => {
    state.api_tokens.find(one => one.name === 'brief')!.expires_ms = state.time_ms + 1
  })
  assert.match((await failure(brief.call('status.show'), 'unauthorized')).message, 'expired')
})

test('a request is forwarded with its caller, and only members can forward', async () => {
  const p2 = await startRemoteApi(state, 2)
  try {
    await p1.mutate(() => undefined)
    const api = p1.clientWith(tokens.operator).onPeer('p2')
    const created = await api.call('export.create', { body: { volume: 'db', kind: 'nbd' } })
    assert.is(created.peer, 'p2')
    const { actor, origin, operation } = await lastReport(p2)
    assert.equal([actor, origin, operation], ['token operator', 'peer p1', 'export.create'])
    await p1.api.onPeer('p2').call('export.delete', { params: { id: created.id } })
    // The client runs in the process of the daemon, as otherwise only the plugin and the shares do.
    assert.is((await lastReport(p2)).actor, 'daemon')
    const change = { type: 'peer_domains' as const, peers: ['p1'], rack: 'r', zone: null }
    await failure(api.call('placement.change', { body: { change } }), 'denied')
    await failure(p1.api.onPeer('p3').call('device.list'), 'conflict')

    const [first, second] = [state.peers[0]!, state.api_endpoints[1]!.request]
    const [identity, tlsKey] = [first.public_key, second.public_key]
    await p2.mutate(() => Object.assign(first, { public_key: state.authority_key }))
    await failure(api.call('device.list'), 'unauthorized')
    first.public_key = identity
    p2.loops.stop()
    await p1.mutate(() => Object.assign(second, { addresses: [p1.url.slice('https://'.length)] }))
    state.api_endpoints[1]!.request.public_key = tlsKey
    assert.match((await failure(api.call('device.list'), 'unavailable')).why!, 'another server')
  } finally {
    await p2.close()
  }
})

test('an untrusted certificate is an error, and a port in use is a warning', async () => {
  const untrusting = new ApiClient({ url: p1.url, token: tokens.admin })
  assert.match((await failure(untrusting.call('status.show'), 'denied')).next!, '--ca-file')
  const taken = { 'api.listen': p1.url.slice('https://'.length) }
  const p3 = await startRemoteApi(state, 3, taken)
  const { reasons } = await p3.api.call('status.show').finally(p3.close)
  assert.match(reasons.find(one => one.code === 'remote_api_failed')!.message, 'EADDRINUSE')
})

test('certificates last 30 days, and are renewed after 10', async () => {
  const paths = peerPaths(p1.dir)
  const inDays = (days: number, of = state) =>
    issueCertificates(
      of,
      paths,
      certificateTime({ time_ms: Date.now() + days * 864e5, offset_ms: 0 }, 0),
    )
  assert.equal(await inDays(9), [])
  const [renewal] = await inDays(11)
  if (renewal?.type !== 'set_api_certificate') throw new Error('nothing was renewed')
  const renewed = new X509Certificate(renewal.certificate)
  assert.ok(renewed.verify(new X509Certificate(p1.ca).publicKey))
  assert.is(Math.round((renewed.validToDate.getTime() - Date.now()) / 864e5), 41)
  assert.not.equal(await inDays(-335), [], 'it lasts too long after the time was set back')
  const api_ca = await createCa(state, Buffer.alloc(32, 1), ' other')
  assert.not.equal(await inDays(0, { ...state, api_ca }), [], 'one of another authority is due')
})

test('failed attempts are limited, but a valid token from the same address is not', async () => {
  const guess = () => p1.send('GET /v1/status', bearer('shoal_wrong'))
  let response = await guess()
  // A window can end once during the loop.
  for (let count = 0; response.status === 401 && count < 2 * attemptsMax; count++)
    response = await guess()
  assert.is(response.status, 429)
  assert.ok(Number(response.headers['retry-after']) > 0)
  await p1.clientWith(tokens.viewer).call('status.show')
  const clock = new SteppedClock(windowMs)
  const failures = new FailedAttempts(clock)
  for (let count = 0; count < attemptsMax; count++) assert.is(failures.record('a'), 0)
  assert.equal([failures.record('a'), failures.record('b')], [60, 0])
  await clock.pass(windowMs)
  assert.is(failures.record('a'), 0)
})

test('silent connections are limited in number and in time', async () => {
  for (const limit of [{ connectionsPerAddress: 0 }, { headersMs: 20 }]) {
    const hour = { headersMs: 3.6e6, requestMs: 3.6e6, idleMs: 3.6e6 }
    const listener = new TlsListener(() => undefined, { ...defaultLimits, ...hour, ...limit })
    await listener.listen({ kind: 'ip4', host: '127.0.0.1', port: 0 })
    await once(connect(listener.port!, '127.0.0.1').resume(), 'close')
    listener.close()
  }
})

test('the command line accepts only https addresses without credentials', () => {
  const urlOf = (server: string) => (resolveServer({ server }, 't') as { url: string }).url
  assert.is(urlOf('https://p1'), 'https://p1:8440')
  assert.is(urlOf('https://[::1]:443/'), 'https://[::1]:443')
  for (const server of ['http://p1', 'https://u:secret@p1', 'https://p1:99999', 'https://p1/v1'])
    assert.throws(() => urlOf(server), /invalid daemon address/)
})

test.run()
