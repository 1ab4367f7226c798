// Sends every route over TLS with every kind of token, and compares each answer with a table. The lists
// below repeat the rules on purpose: opening a route to more callers must need a change here too.
import { writeFileSync } from 'node:fs'
import { Agent, request } from 'node:https'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { routes } from '../../../src/api/contract.ts'
import type { Role } from '../../../src/common/roles.ts'
import { before } from '../../helpers/before.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { type RemoteFixture, startRemoteApi } from '../../helpers/fixtures/remote-fixture.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

const test = suite('access table')
const agent = new Agent({ keepAlive: true })
let p1: RemoteFixture

const open = /^sign_in\.(show|begin_browser|finish_browser|begin_device|poll_device)$/
/** These reach the host, hand out credentials, lift limits, or can destroy data beyond one named volume. */
const adminOnly = [
  /^cluster\.(init|join|leave|token|recover.*|set|upgrade)$/,
  /^(authority\.(begin|finish|cancel)|peer\.exposure)$/,
  /^(token\.(create|list|renew|revoke.*)|project\.(create|set|delete|remove))$/,
  /^(disk\.(add|check_add|replace|scan|remove)|peer\.remove)$/,
  /^(policy\.(create|delete)|volume\.(bench|recover))$/,
  /^peer\.set_access$/,
  /^(qualify\.|import\.download)/,
]
/** What a token of a project may use that names no volume. */
const unnamed = `token.whoami sign_in.end version.show peer.list peer.show policy.list policy.show
  capacity.show project.show project.contents stats.show export.show device.show
  project.list volume.list volume.list_deleted task.list task.show task.cancel
  device.list export.list
  event.list history.list backup.status backup.restore_all transfer.hold transfer.end channel.wait
  host.list named_schedule.list cluster_file.plan cluster_file.apply identity.list`.split(/\s+/)

const [policy, target] = ['default', 't']
/** The other operations of such a token, each with input that names the volume `v` at every place. */
const named: Record<string, (v: string) => { query?: string; body?: object; path?: string }[]> = {
  'volume.create': name => [{ body: { name, size: 4096 } }],
  'volume.show': path => [{ path }],
  'volume.blank': path => [{ path }],
  'volume.io': path => [{ path }],
  'volume.space': path => [{ path }],
  'volume.snapshots': path => [{ path }],
  'trend.io': v => [{ query: `volume=${v}` }],
  'trend.minute': v => [{ query: `volume=${v}` }],
  'volume.set': path => [{ path, body: { shared: true } }],
  'volume.set_policy': path => [{ path, body: { policy } }],
  'volume.encrypt': path => [{ path }],
  'volume.label': path => [{ path, body: { labels: {} } }],
  'volume.resize': path => [{ path, body: { size: 4096 } }],
  'volume.shrink': path => [{ path, body: { size: 4096 } }],
  'volume.flatten': path => [{ path }],
  'volume.fence': path => [{ path, body: { peer: 'p1' } }],
  'volume.clients': path => [{ path }],
  'volume.release': path => [{ path, body: { peer: 'p1' } }],
  'volume.delete': path => [{ path }],
  'volume.rename': v => [{ path: v, body: { name: 'lab-x' } }, { body: { name: v } }],
  'volume.restore': v => [{ path: v }, { body: { name: v } }],
  'volume.clone': v => [{ path: `${v}@s`, body: { names: ['lab-x'] } }, { body: { names: [v] } }],
  'volume.clone_current': v => [{ path: v, body: { names: ['lab-x'] } }, { body: { names: [v] } }],
  'snapshot.list': v => [{ query: `volume=${v}` }],
  'schedule.list': v => [{ query: `volume=${v}` }],
  'snapshot.show': v => [{ path: `${v}@s` }],
  'snapshot.digest': v => [{ path: `${v}@s` }],
  'snapshot.space': v => [{ body: { snapshots: ['lab-x@s', `${v}@s`] } }],
  'snapshot.label': v => [{ path: `${v}@s`, body: { labels: {} } }],
  'snapshot.rollback': v => [{ path: `${v}@s` }],
  'snapshot.rollback_group': v => [
    { body: { snapshots: ['lab-x@s', `${v}@s`] } },
    { body: { snapshots: ['lab-x', v], at_ms: 1 } },
  ],
  'snapshot.set': v => [{ body: { snapshots: ['lab-x@s', `${v}@s`], keep_ms: null } }],
  'snapshot.rename': v => [{ path: `${v}@s`, body: { name: 't' } }],
  'volume.reset': v => [{ body: { volumes: ['lab-x', v] } }],
  'volume.delete_several': v => [{ body: { volumes: ['lab-x', v] } }],
  'snapshot.create': v => [{ body: { snapshots: ['lab-x@s', `${v}@s`] } }],
  'snapshot.delete': v => [{ body: { snapshots: ['lab-x@s', `${v}@s`] } }],
  'schedule.add': path => [
    { path, body: { every_ms: 3.6e6, keep: [{ period_ms: 3.6e6, count: 1 }] } },
  ],
  'schedule.remove': path => [{ path, query: 'every_ms=3600000' }],
  'device.attach': volume => [{ body: { volume } }],
  'device.detach': path => [{ path }],
  'export.create': volume => [{ body: { volume, kind: 'nbd' } }],
  'export.move': v => [{ body: { from: 'p2', volumes: ['lab-x', v], dry_run: true } }],
  'export.delete_of_volume': path => [{ path }],
  'nbd.show': path => [{ path }],
  'iscsi.show': path => [{ path }],
  'iscsi.create': v => [
    { body: { volume: v } },
    { body: { volume: 'lab-x', hosts: [v] } },
    { body: { volume: 'lab-x', read_only_hosts: [v] } },
  ],
  'iscsi.set': v => [
    { path: v, body: {} },
    ...['hosts', 'read_only_hosts', 'remove_hosts'].map(key => ({ body: { [key]: [v] } })),
  ],
  'transfer.send': volume => [{ body: { volume, to: 's' } }],
  'import.check': volume => [{ body: { volume } }],
  'import.upload': v => [{ query: `volume=${v}` }],
  'transfer.import': volume => [{ body: { volume } }],
  'transfer.receive': volume => [{ body: { volume, to: 's', size: 4096 } }],
  'backup.list': v => [{ path: target, query: `volume=${v}` }],
  'backup.create': volume => [{ body: { volume, target } }],
  'backup.create_group': v => [{ body: { volumes: ['lab-x', v], target } }],
  'backup.cancel': volume => [{ body: { volume } }],
  'backup.roll_back_group': v => [
    { body: { target, snapshot: 's', members: [{ volume: v, name: 'lab-x' }] } },
    { body: { target, snapshot: 's', members: [{ volume: 'lab-x', name: v }] } },
  ],
  'backup.restore_group': volume => [{ body: { target, volume } }],
  'backup.restore': v => [
    { body: { target, volume: v, name: 'lab-x' } },
    { body: { target, volume: 'lab-x', name: v } },
  ],
}

/** The roles of routes that each role may use. */
const included: Record<Role, string[]> = {
  mirror: ['mirror'],
  viewer: ['viewer'],
  operator: ['viewer', 'operator'],
  admin: ['mirror', 'viewer', 'operator', 'admin'],
}

const kinds: { kind: string; role: Role; isScoped: boolean; token: string }[] = []

before(test, async () => {
  const state = { ...threePeers(), time_ms: Date.now() }
  const groups = { lab: 'operator:lab' }
  p1 = await startRemoteApi(state, 1, { 'oidc.groups': groups })
  const { projects, tokens, signIn } = p1.services
  for (const name of ['lab', 'other']) await projects.create(name, null, {})
  for (const role of Object.keys(included) as Role[]) {
    for (const project of role === 'admin' ? [null] : [null, 'lab']) {
      const kind = project ? `${role}-of-lab` : role
      const { token } = await tokens.create(kind, role, 1e9, { prefix: null, quota: null, project })
      kinds.push({ kind, role, isScoped: project !== null, token })
    }
  }
  const identity = { subject: 'a', user: 'a', groups: ['lab'] }
  const { token } = await signIn.admit(identity, signIn.nameToken(identity), null)
  kinds.push({ kind: 'sign-in', role: 'operator', isScoped: true, token })
})
test.after(() => {
  agent.destroy()
  return p1.close()
})

/** Returns the status and the body. */
function send(line: string, headers: Record<string, string>, body?: object) {
  const [method, path] = line.split(' ')
  const all = { ...headers, ...(body && { 'content-type': 'application/json' }) }
  return new Promise<[number, string]>((resolve, reject) => {
    request(p1.url, { agent, ca: p1.ca, method, path, headers: all }, async response =>
      resolve([response.statusCode!, (await response.toArray()).join('')]),
    )
      .on('error', reject)
      .end(body && JSON.stringify(body))
  })
}

const bearer = (token: string) => ({ authorization: `Bearer ${token}` })
const tokenOf = (kind: string) => kinds.find(one => one.kind === kind)!.token
const guarded = Object.entries(routes)
  .filter(([name]) => !open.test(name))
  .map(([name, { endpoint, role }]) => ({
    name,
    line: endpoint.replace(/:\w+/g, '0'),
    required: role ?? (endpoint.startsWith('GET') ? 'viewer' : 'admin'),
  }))
  .concat(
    ['/metrics', '/v1/openapi.json'].map(name => ({
      name,
      line: `GET ${name}`,
      required: 'viewer',
    })),
  )

test('only the steps of a sign-in, the probes and the console need no token', async () => {
  const untyped = ['GET /v1/events/stream', 'GET /healthz/cluster', 'GET /v1/nothing']
  for (const line of [...guarded.map(one => one.line), ...untyped])
    assert.is((await send(line, {}))[0], 401, line)
  for (const line of ['GET /healthz', 'GET /v1/sign-in']) assert.is((await send(line, {}))[0], 200)
})

test('every route admits the kinds of token that the table lists, and no others', async () => {
  const wrong: string[] = []
  for (const { name, line, required } of guarded) {
    if (adminOnly.some(pattern => pattern.test(name))) assert.is(required, 'admin', name)
    if (!line.startsWith('GET') && !['sign_in.end', 'cluster_file.plan'].includes(name))
      assert.is.not(required, 'viewer', name)
    const check = async ({ kind, role, isScoped, token }: (typeof kinds)[number]) => {
      // Forwarding follows the authorization, so the unknown peer keeps the request from running.
      const [status] = await send(line, { ...bearer(token), 'shoal-peer': 'none' })
      const isInScope = !isScoped || role === 'mirror' || unnamed.includes(name) || name in named
      const isGranted = role === 'operator' && name === 'channel.wait'
      const expected = (included[role].includes(required) || isGranted) && isInScope ? 404 : 403
      if (status !== expected) wrong.push(`${line} as ${kind}: ${status}`)
    }
    await Promise.all(kinds.map(check))
  }
  assert.equal(wrong, [])
  assert.is((await send('GET /v1/events/stream', bearer(tokenOf('mirror-of-lab'))))[0], 403)
})

test("no route lets a project's token name a volume of another, at any place", async () => {
  const wrong: string[] = []
  for (const [name, inputs] of Object.entries(named)) {
    const { endpoint } = routes[name as keyof typeof routes]
    for (const { path = 'lab-x', query, body } of inputs('other-db')) {
      const line = endpoint.replace(/:\w+/, path) + (query ? `?${query}` : '')
      const [status, text] = await send(line, bearer(tokenOf('sign-in')), body)
      if (status !== 403 || !text.includes('using other-db')) wrong.push(`${line}: ${text}`)
    }
  }
  assert.equal(wrong, [])
})

test("the lists of a project's token have nothing of another project", async () => {
  for (const name of ['lab-db', 'other-db']) {
    const body = { name, size: 4096, policy: null, block_size: 512 } as const
    await p1.api.call('volume.create', { body })
    await p1.api.call('export.create', { body: { volume: name, kind: 'nbd' } })
    const host = { name, initiators: [`iqn.2026-01.test:${name}`], networks: null }
    await p1.api.call('host.create', { body: { ...host, chap: null, secret: null } })
  }
  const api = p1.clientWith(tokenOf('viewer-of-lab'))
  const lists = [
    'volume.list',
    'export.list',
    'device.list',
    'host.list',
    'project.list',
    'capacity.show',
  ] as const
  for (const list of lists) {
    const text = JSON.stringify(await api.call(list))
    assert.equal([text.includes('lab-'), text.includes('other-')], [true, false], list)
  }
})

test("a project's token cannot choose the name of an iSCSI target", async () => {
  const body = { volume: 'lab-db', target: 'iqn.2026-01.test:other-db', reuse_name: true }
  const [status, text] = await send('POST /v1/iscsi/targets', bearer(tokenOf('sign-in')), body)
  assert.equal([status, text.includes('the name of a target')], [403, true])
})

/** Runs the CLI with the token of the project's operator. */
function asTenant(line: string) {
  const ca = join(p1.dir, 'tenant-ca.pem')
  writeFileSync(ca, p1.ca)
  const env = { SHOAL_SERVER: p1.url, SHOAL_CA_FILE: ca, SHOAL_TOKEN: tokenOf('operator-of-lab') }
  return runShoal(line.split(' '), { env })
}

function create(name: string, labels = {}) {
  const body = { name, size: 4096, policy: null, block_size: 512, labels } as const
  return p1.api.call('volume.create', { body })
}

test("a project's iSCSI export is shown to its operator, and keeps its volume in the project", async () => {
  const { id } = await create('lab-lun')
  const name = 'iqn.2020-01.test:lun'
  await p1.cluster.change(() => [
    { type: 'set_portal', peer: 2, address: '127.0.0.1:3260' },
    { type: 'create_target', volume: id, name, peers: [2], access: [] },
  ])
  const shown = await asTenant('export show lab-lun')
  assert.match(shown.stdout, name, shown.stderr)
  const rename = (from: string, to: string) =>
    p1.api.call('volume.rename', { params: { name: from }, body: { name: to, force: false } })
  await failure(rename('lab-lun', 'other-lun'), 'busy')
  await rename('lab-lun', 'lab-disk')
})

test("a project's operator deletes its volumes, and finds and restores only those", async () => {
  await create('lab-old')
  await create('lab-docker', { 'docker.name': 'db' })
  await create('other-old')
  const deleted = await asTenant('volume delete lab-old --confirm lab-old')
  assert.is(deleted.code, 0, deleted.stderr)
  for (const name of ['lab-docker', 'other-old'])
    await p1.api.call('volume.delete', { params: { name }, query: {} })
  const api = p1.clientWith(tokenOf('operator-of-lab'))
  const bin = (await api.call('volume.list_deleted')).map(one => one.former_name)
  assert.equal(bin.sort(), ['lab-docker', 'lab-old'])
  const restore = (name: string) =>
    api.call('volume.restore', { params: { name }, body: { name: null } })
  assert.is((await restore('lab-old')).name, 'lab-old')
  assert.match((await failure(restore('lab-docker'), 'denied')).message, 'docker.name')
})

test("a project's operator follows its own schedules, and a flatten from a foreign parent", async () => {
  const { id } = await create('other-image')
  // The snapshot of a volume that never had a head needs no cut.
  await p1.mutate(state => {
    state.volumes.find(one => one.id === id)!.head.epoch = 0
  })
  const snapshot = { snapshots: ['other-image@s'], keep_ms: null, lock_ms: null, freeze: false }
  await p1.api.call('snapshot.create', { body: snapshot })
  const names = ['lab-vm', 'other-vm']
  const clones = { names, policy: null }
  await p1.api.call('volume.clone', { params: { name: 'other-image@s' }, body: clones })
  await p1.api.call('volume.flatten', { params: { name: 'other-vm' }, query: {} })
  assert.match((await asTenant('volume flatten lab-vm')).stdout, 'flattening lab-vm')
  const body = { every_ms: 3.6e6, keep: [{ period_ms: 3.6e6, count: 1 }] }
  for (const name of names) await p1.api.call('schedule.add', { params: { name }, body })
  for (const list of ['task.list', 'schedule.list'] as const) {
    const text = JSON.stringify(await p1.clientWith(tokenOf('viewer-of-lab')).call(list))
    assert.equal([text.includes('lab-vm'), text.includes('other-')], [true, false], list)
  }
  assert.is((await asTenant('schedule list -o name')).stdout, 'lab-vm@1h\n')
})

test('only the token of a sign-in can revoke itself', async () => {
  await failure(p1.clientWith(tokenOf('viewer')).call('sign_in.end'), 'refused')
  const api = p1.clientWith(tokenOf('sign-in'))
  await api.call('sign_in.end')
  await failure(api.call('token.whoami'), 'unauthorized')
})

test.run()
