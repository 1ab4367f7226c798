// Signs in through a real Keycloak, with the example client and the guide's groups. It requires PKCE.
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { type AddressInfo, connect } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { parse } from 'smol-toml'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ConfigOverrides } from '../../../src/common/config.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { type RemoteFixture, startRemoteApi } from '../../helpers/fixtures/remote-fixture.ts'
import { codeBlocks } from '../../helpers/guide.ts'
import { Keycloak, password } from '../../helpers/keycloak.ts'
import { runShoal, shoalPath } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const test = suite('Keycloak')
const keycloak = new Keycloak()
const dir = mkdtempSync(join(tmpdir(), 'shoal-keycloak-'))
const [settings] = codeBlocks('docs/operating/access.md', 'Keycloak')
const client = JSON.parse(readFileSync(join(packageRoot, 'examples/keycloak/shoal.json'), 'utf8'))
const { groups } = parse(settings!).oidc as { groups: Record<string, string> }
const peers: RemoteFixture[] = []

function user(username: string, memberOf: string, realmRoles: string[] = []) {
  const profile = { firstName: username, lastName: 'Example', email: `${username}@example.org` }
  const credentials = [{ type: 'password', value: password }]
  return { username, enabled: true, ...profile, credentials, groups: [memberOf], realmRoles }
}

before(test, async () => {
  writeFileSync(join(dir, 'secret'), 'the-secret\n')
  const teams = { name: 'teams', subGroups: [{ name: 'lab' }, { name: 'storage-admins' }] }
  await keycloak.start(dir, {
    clients: [{ ...client, secret: 'the-secret' }],
    roles: { realm: [{ name: 'auditor' }] },
    groups: [{ name: 'storage-admins' }, teams],
    users: [
      user('ann', '/storage-admins'),
      user('bo', '/teams/lab', ['auditor']),
      user('eve', '/teams/storage-admins'),
    ],
  })
  await startPeer()
})
test.after(async () => {
  await keycloak.stop()
  for (const peer of peers) await peer.close()
  rmSync(dir, { recursive: true })
})

async function startPeer(settings: ConfigOverrides = {}): Promise<RemoteFixture> {
  const peer = await startRemoteApi({ ...threePeers(), time_ms: Date.now() }, 1, {
    'oidc.issuer': keycloak.issuer,
    'oidc.client_secret_file': join(dir, 'secret'),
    'oidc.ca_file': keycloak.certificate,
    'oidc.groups': groups,
    ...settings,
  })
  peers.push(peer)
  await peer.api.call('project.create', { body: { name: 'lab', prefix: null } })
  return peer
}

/** Takes the steps of the console. */
async function signInWithBrowser(peer: RemoteFixture, name: string) {
  const api = peer.clientWith(undefined)
  const body = { redirect_uri: client.redirectUris[0] }
  const { url, ...secrets } = await api.call('sign_in.begin_browser', { body })
  const back = (await keycloak.logIn(url, name))!
  return api.call('sign_in.finish_browser', { body: { url: back, ...secrets, project: null } })
}

async function doctor(peer: RemoteFixture): Promise<string> {
  const checks = JSON.stringify(await peer.api.call('doctor.show'))
  return checks.match(/{"name":"sign-in".*?}/g)!.join()
}

test('shoal login works although the client requires PKCE', async () => {
  const { url, dir: peerDir } = peers[0]!
  const env = {
    SHOAL_SERVER: url,
    SHOAL_CA_FILE: peerPaths(peerDir).caCertificate,
    XDG_STATE_HOME: dir,
  }
  const login = spawn(shoalPath, ['login'], { env: { ...process.env, ...env } })
  const ended = once(login, 'close')
  let output = ''
  for (const stream of [login.stdout, login.stderr]) stream.on('data', chunk => (output += chunk))
  await until('the code', () => output.includes('confirm the code') || login.exitCode !== null)
  assert.match(output, 'confirm the code')
  await keycloak.logIn(/open (\S+)/.exec(output)![1]!, 'ann').catch(thrown => {
    login.kill()
    throw thrown
  })
  assert.is((await ended)[0], 0, output)
  assert.match(output, 'ann is admin of the cluster')
  assert.match((await runShoal(['token', 'list'], { env })).stdout, 'oidc.ann.')
})

test('a device code is useless without its verifier', async () => {
  const api = peers[0]!.clientWith(undefined)
  const { url, device_code } = await api.call('sign_in.begin_device')
  await keycloak.logIn(url, 'ann')
  const body = { device_code: device_code.split(' ')[1]!, project: null }
  assert.match(
    (await failure(api.call('sign_in.poll_device', { body }), 'denied')).why!,
    /PKCE|verifier/,
  )
})

test('the console signs in by the path of a group, and a subgroup of the same name gets nothing', async () => {
  const { role, project } = await signInWithBrowser(peers[0]!, 'bo')
  assert.equal([role, project], ['operator', 'lab'])
  const { why } = await failure(signInWithBrowser(peers[0]!, 'eve'), 'denied')
  assert.match(why!, '/teams/storage-admins')
})

test('the roles of the realm work as a nested claim, through a proxy', async () => {
  let tunnels = 0
  const proxy = createServer().on('connect', (request, socket) => {
    const { hostname, port } = new URL(`https://${request.url}`)
    const upstream = connect(Number(port), hostname, () => {
      tunnels++
      socket.write('HTTP/1.1 200 OK\r\n\r\n')
      socket.pipe(upstream).pipe(socket)
    })
    for (const end of [socket, upstream]) end.on('error', () => end.destroy())
  })
  await once(proxy.listen(0, '127.0.0.1').unref(), 'listening')
  const address = `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`
  const roles = { 'oidc.groups_claim': 'realm_access.roles', 'oidc.groups': { auditor: 'viewer' } }
  const peer = await startPeer({ ...roles, 'oidc.proxy': address })
  assert.is((await signInWithBrowser(peer, 'bo')).role, 'viewer')
  const bySetting = tunnels
  Object.assign(process.env, { https_proxy: address, no_proxy: '', NO_PROXY: '' })
  await signInWithBrowser(peers[0]!, 'bo').finally(() => delete process.env.https_proxy)
  assert.ok(bySetting > 0 && tunnels > bySetting)
})

test('the doctor names a wrong secret, an untrusted provider and a missing project', async () => {
  assert.match(await doctor(peers[0]!), 'accepts this client')
  writeFileSync(join(dir, 'wrong'), 'wrong')
  const wrong = {
    'oidc.client_secret_file': join(dir, 'wrong'),
    'oidc.groups': { a: 'viewer:none' },
  }
  const found = await doctor(await startPeer(wrong))
  assert.match(found, /(invalid|unauthorized)_client/)
  assert.match(found, 'project none, which does not exist')
  const untrusting = await startPeer({ 'oidc.ca_file': peerPaths(peers[0]!.dir).caCertificate })
  assert.match(await doctor(untrusting), 'self-signed certificate')
})

test.run()
