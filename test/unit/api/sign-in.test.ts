// Tests what follows a verified identity: its grant, and the life of its token. The provider's part is in
// test/e2e/console/sign-in.long.test.ts.
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { mock } from 'node:test'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { signInStepsMax } from '../../../src/api/access/guard.ts'
import type { ApiClient } from '../../../src/api/client.ts'
import { loadConfig } from '../../../src/common/config.ts'
import { ShoalError } from '../../../src/common/errors.ts'
import type { Role } from '../../../src/common/roles.ts'
import { parseGrant, signInTokenName } from '../../../src/common/sign-in.ts'
import { claimAt } from '../../../src/services/remote-api/sign-in/provider.ts'
import {
  chooseGrant,
  signInTokensMax,
  tokensPerUserMax,
} from '../../../src/services/remote-api/sign-in/sign-in.ts'
import { before } from '../../helpers/before.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { startRemoteApi } from '../../helpers/fixtures/remote-fixture.ts'

const test = suite('sign-in')
let fixture: ApiFixture

before(test, async () => {
  const state = { ...threePeers(), time_ms: Date.now() }
  const flags = { 'oidc.groups': { ops: 'operator' } }
  fixture = await startApi(data => Object.assign(data, { state, selfId: 1 }), { flags })
})
test.after(() => fixture.close())

function admit(subject: string, user: string, groups = ['ops']) {
  const { signIn } = fixture.services
  const identity = { subject, user, groups }
  return signIn.admit(identity, signIn.nameToken(identity), null)
}

test('the groups select one role and one project', () => {
  const choose = (texts: string, wanted: string | null = null) => {
    const grants = texts.split(' ').flatMap(text => parseGrant(text) ?? [])
    const grant = chooseGrant(grants, wanted)
    return grant && `${grant.role}:${grant.project}`
  }
  assert.is(choose('viewer admin operator:a'), 'admin:null')
  assert.is(choose('operator:a viewer'), 'viewer:null')
  assert.is(choose('operator:a viewer', 'a'), 'operator:a')
  assert.is(choose('operator:b viewer:a'), 'viewer:a')
  assert.is(choose('admin', 'a'), 'operator:a')
  assert.is(choose('operator:a', 'b'), undefined)
  assert.is(choose('mirror admin:a operator:a:b operator:'), undefined)
})

test('a claim can be nested, and its names can contain dots', () => {
  const claims = {
    realm: { roles: ['a'] },
    access: { 'my.app': { roles: 'b' } },
    'https://x.org/g': 'c',
  }
  const paths = [
    'realm.roles',
    'access.my.app.roles',
    'https://x.org/g',
    'realm.other',
    'constructor',
  ]
  assert.equal(
    paths.map(path => claimAt(claims, path)),
    [['a'], 'b', 'c', undefined, undefined],
  )
})

test('the settings need https, and a valid role for each group', () => {
  const file = join(fixture.dir, 'other.toml')
  const load = (text: string) => {
    writeFileSync(file, text)
    return loadConfig({ file })
  }
  const groups = load('[oidc.groups]\n"cn=a,dc=b" = "viewer:lab"')['oidc.groups']!
  assert.equal([...groups], [['cn=a,dc=b', { role: 'viewer', project: 'lab' }]])
  for (const text of [
    'issuer = "http://login"',
    'groups = { a = "admin:lab" }',
    'groups = "a"',
    'proxy = "http://a:b@c"',
  ])
    assert.throws(() => load(`[oidc]\n${text}`), /invalid value for "oidc/)
})

test("a user's oldest sign-in ends, and not that of another user with the same name", async () => {
  await failure(admit('1', 'Ann', ['constructor', 'OPS']), 'denied')
  const [other, first] = [await admit('2', 'Ann'), await admit('1', 'Ann')]
  for (let count = 0; count < tokensPerUserMax; count++) {
    await fixture.mutate(state => void state.time_ms++)
    await admit('1', `Ann ${count}`)
  }
  const { tokens } = fixture.services
  await failure(tokens.authenticate(first.token), 'unauthorized')
  assert.is((await tokens.authenticate(other.token)).role, 'operator')
  assert.is((await tokens.list()).length, tokensPerUserMax + 1)
})

test('only a sign-in creates or prolongs its token, which expires quietly and is deleted', async () => {
  const { api, services, data } = fixture
  const { name, token } = await admit('3', 'Bo')
  const body = { ttl_ms: 1_000 }
  await failure(api.call('token.renew', { params: { name }, body }), 'refused')
  const create = (name: string) =>
    api.call('token.create', { body: { name, role: 'viewer', ...body } })
  await failure(create(name.replace('bo', 'root')), 'refused')
  await create('ordinary')
  data.time = { time_ms: Date.now() + 8.1 * 3_600_000 }
  const { next } = await failure(services.tokens.authenticate(token), 'unauthorized')
  assert.match(next!, 'shoal login')
  await services.tokens.uses.flush()
  assert.not.match(JSON.stringify(await api.call('status.show')), 'token_expiring')
  await services.signIn.sweep(await fixture.cluster.state())
  assert.equal(
    (await api.call('token.list')).map(one => one.name),
    ['ordinary'],
  )
})

test('a step that the provider refuses is not recorded, whatever header it has', async () => {
  const { app, services } = fixture
  const refusal = new ShoalError('denied', 'the identity provider has not confirmed the sign-in')
  const provider = { pollDevice: () => Promise.reject(refusal) }
  Object.defineProperty(services.signIn, 'provider', { value: provider, configurable: true })
  const finish = mock.method(services.history, 'finish')
  const { statusCode } = await app.inject({
    method: 'POST',
    url: '/v1/sign-in/device/poll',
    headers: { authorization: 'Basic cHJveHk=' },
    payload: { device_code: 'secret' },
  })
  finish.mock.restore()
  Reflect.deleteProperty(services.signIn, 'provider')
  assert.equal([statusCode, finish.mock.callCount()], [403, 0])
})

test('sign-ins leave room for the tokens of administrators and drivers', async () => {
  await admit('4', 'Cy')
  const before = [...fixture.data.state!.api_tokens]
  const own = before.find(one => one.name.startsWith('oidc.cy.'))!
  const others = Array.from({ length: signInTokensMax - 1 }, (_, at) => ({
    ...own,
    name: signInTokenName({ user: 'other', account: `${at}`.padStart(12, '0') }, '0000'),
    hash: `${at}`.padStart(64, '0'),
  }))
  await fixture.mutate(state => void state.api_tokens.push(...others))
  await failure(admit('5', 'Di'), 'conflict')
  await fixture.api.call('token.create', { body: { name: 'csi', role: 'viewer', ttl_ms: 1_000 } })
  await fixture.mutate(state => Object.assign(state, { api_tokens: before }))
})

test("a signed-in admin creates a lasting token, which ends only with all the user's tokens", async () => {
  const site = await startRemoteApi({ ...threePeers(), time_ms: Date.now() }, 1, {
    'oidc.groups': { a: 'admin' },
  })
  const signIn = async (subject: string, user: string) => {
    const [{ signIn }, identity] = [site.services, { subject, user, groups: ['a'] }]
    return site.clientWith((await signIn.admit(identity, signIn.nameToken(identity), null)).token)
  }
  const create = (api: ApiClient, name: string, role: Role = 'operator', lasting = true) =>
    api.call('token.create', { body: { name, role, ttl_ms: 1e10, lasting } })
  const revoke = (user: string, dry_run = false) =>
    site.api.call('token.revoke_user', { body: { user, dry_run } })
  const days = ({ expires_at }: { expires_at: string }) =>
    Math.round((Date.parse(expires_at) - Date.now()) / 864e5)
  try {
    const [first, second, bo] = [
      await signIn('1', 'Ann'),
      await signIn('1', 'Ann'),
      await signIn('2', 'Bo'),
    ]
    const csi = await create(first, 'csi')
    await failure(create(first, 'root', 'admin'), 'denied')
    const child = site.clientWith((await create(second, 'child', 'admin', false)).token)
    await failure(create(child, 'grandchild'), 'denied')
    await first.call('sign_in.end')
    const renewal = { params: { name: 'csi' }, body: { ttl_ms: 2e10 } }
    await failure(child.call('token.renew', renewal), 'refused')
    assert.equal([days(csi), days(await bo.call('token.renew', renewal))], [116, 231])
    assert.equal((await revoke('Ann', true)).lasting, ['csi'])
    await site.clientWith(csi.token).call('token.whoami')
    assert.is((await revoke('Ann')).tokens.length, 3)
    assert.match((await bo.call('token.list')).map(one => one.name).join(), /^oidc\.bo\.[^,]+$/)
    await create(site.api, 'csi')
    await failure(revoke('Ann'), 'not_found')
    await signIn('3', 'bo')
    await revoke((await failure(revoke('bo'), 'conflict')).next!.slice(-12))
  } finally {
    await site.close()
  }
})

test('the steps of a sign-in are limited in number and in size', async () => {
  const post = async (payload = {}) =>
    (await fixture.app.inject({ method: 'POST', url: '/v1/sign-in/browser', payload })).statusCode
  assert.is(await post({ redirect_uri: 'https://console/' }), 501)
  assert.is(await post({ redirect_uri: 'x'.repeat(40_000) }), 413)
  let status = await post()
  // A window can end once during the loop.
  for (let count = 0; status === 400 && count < 2 * signInStepsMax; count++) status = await post()
  assert.is(status, 429)
})

test.run()
