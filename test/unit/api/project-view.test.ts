// Tests that a project learns nothing of another one, or of the cluster's servers. The requests come from the
// table of routes and the saved objects from the table of kinds, so a new one needs no new test.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Api } from '../../../src/api/client.ts'
import { routes } from '../../../src/api/contract.ts'
import { innerClient } from '../../../src/api/inner-client.ts'
import type { Route } from '../../../src/api/route.ts'
import { isSingle } from '../../../src/clients/apply/kind.ts'
import { kinds } from '../../../src/clients/apply/kinds/index.ts'
import { toShoalError } from '../../../src/common/errors.ts'
import { dumpCluster } from '../../../src/daemon/cluster-dump.ts'
import { excerptFor } from '../../../src/services/protection/backups/targets/audience.ts'
import { newBackups } from '../../../src/services/protection/backups/writing/queue.ts'
import { upkeeps } from '../../../src/state/documents/backup-records.ts'
import { isOfProjects } from '../../../src/state/documents/project-targets.ts'
import { findSnapshot } from '../../../src/state/lookups.ts'
import { before } from '../../helpers/before.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import type { RemoteFixture } from '../../helpers/fixtures/remote-fixture.ts'
import { takeSnapshot } from '../../helpers/fixtures/tenant-fixture.ts'
import { rivalMarks, startTwoCustomers } from '../../helpers/fixtures/two-customers.ts'

interface Schema {
  required?: string[]
  properties?: Record<string, object>
}

const test = suite("a project's view")
const GiB = 2 ** 30
let fixture: RemoteFixture
let lab: Api

before(test, async () => {
  fixture = await startTwoCustomers()
  const body = { name: 'lab', role: 'operator', project: 'lab', ttl_ms: 1e11 } as const
  const { token } = await fixture.api.call('token.create', { body })
  lab = innerClient(fixture.app, await fixture.services.tokens.authenticate(token))
})
test.after(() => fixture.close())

/** Every name that a path of the project's token can have. Most of them are wrong for a given route. */
const names = ['db', 'db@s', 'copy', 'lun', 'tls', 'gold', 'own', 'host', 'twin']
  .map(one => `lab-${one}`)
  .concat('lab', 'default', 'p1', 'p2', '1')

/** The values of the fields that requests require, by their names. Other requests are only malformed. */
const values: Record<string, unknown> = {
  volume: 'lab-db',
  snapshots: ['lab-db@s'],
  names: ['lab-db', 'lab-copy'],
  policy: 'lab-gold',
  size: 2 * GiB,
  target: 'lab-own',
}

/** Returns the replies and the errors of the routes that the project's token may use, by request. */
async function answers(method: RegExp): Promise<Map<string, string>> {
  const all = new Map<string, string>()
  for (const [operation, route] of Object.entries(routes as unknown as Record<string, Route>)) {
    if (!method.test(route.endpoint) || route.role === 'public') continue
    const required = (schema: unknown) => (schema as Schema | undefined)?.required ?? []
    const declared = (route.query as Schema | undefined)?.properties ?? {}
    const query = 'window_ms' in declared ? { window_ms: 100 } : {}
    const body =
      route.body && Object.fromEntries(required(route.body).map(key => [key, values[key]]))
    for (const name of required(route.params).length > 0 ? names : ['']) {
      const params = Object.fromEntries(required(route.params).map(key => [key, name]))
      const input = { params, query, body } as never
      const reply = await lab.call(operation as never, input).catch(toShoalError)
      const message = reply instanceof Error ? reply.message : ''
      // The whole route is closed to this token.
      if (message.includes(route.endpoint)) break
      all.set(`${operation} ${name}`, `${message} ${JSON.stringify(reply)}`)
    }
  }
  return all
}

function leaksIn(all: Map<string, string>): [request: string, text: string][] {
  // The operator has chosen to offer this image.
  const withoutImage = (text: string) => text.replaceAll('rival-db@s', '')
  return [...all].filter(([, text]) => rivalMarks.test(withoutImage(text)) || /:744[01]/.test(text))
}

test('no query names another project, or the address of a peer', async () => {
  const all = await answers(/^GET/)
  assert.match(all.get('volume.list ')!, 'lab-copy')
  assert.match(all.get('iscsi.show lab-lun')!, '127.0.0.1:3260')
  assert.equal(leaksIn(all), [])
})

test('no query shows that another project has grown', async () => {
  const earlier = await answers(/^GET/)
  const body = { name: 'rival-new', size: 77 * GiB, policy: null, block_size: 512 } as const
  await fixture.api.call('project.set', { params: { name: 'rival' }, body: { policies: null } })
  await fixture.api.call('volume.create', { body: { ...body, policy: 'lab-gold' } })
  await fixture.api.call('volume.create', { body: { ...body, name: 'common' } })
  const withoutTimes = (text = '') => text.replace(/\d{4}-\d\d-\d\dT[\d:.]+Z|_ms":\d+/g, '')
  const changed = [...(await answers(/^GET/))].filter(
    ([request, text]) => withoutTimes(text) !== withoutTimes(earlier.get(request)),
  )
  assert.equal(changed, [])
})

test('a driver gets its own use, the space that it may take, and the states of the peers', async () => {
  const provisioned = (await lab.call('volume.list')).reduce((sum, one) => sum + one.size, 0)
  await fixture.api.call('project.set', { params: { name: 'lab' }, body: { size_max: 2 ** 20 } })
  const { policies, disks, raw } = await lab.call('capacity.show')
  assert.equal(
    policies.map(one => [one.name, one.provisioned, one.available]),
    [
      ['default', 0, null],
      ['lab-gold', provisioned, 2 ** 20],
    ],
  )
  assert.equal([disks, raw.total - raw.used], [[], 3 * 2 ** 20])
  await failure(lab.call('policy.show', { params: { name: 'rival-gold' } }), 'not_found')
  assert.is((await lab.call('policy.list', { query: { after: 0, limit: 2 } as never })).length, 2)
  const { state, addresses, version } = await lab.call('peer.show', { params: { name: 'p1' } })
  assert.equal([state, addresses, version], ['up', [], undefined])
})

test('a project cannot end a backup that a schedule has started', async () => {
  await takeSnapshot(fixture.api, 'lab-db@queued')
  await fixture.cluster.change(state => {
    const { volume, snapshot } = findSnapshot(state, 'lab-db@queued')
    const wanted = {
      target: 'lab-own',
      is_full: false,
      limit: null,
      peer: 1,
      is_automatic: true as const,
    }
    const member = { volume: volume.id, identity: snapshot.identity }
    return newBackups([volume], 'queued', wanted).writes(state, [member])
  })
  const body = { snapshots: ['lab-db@queued'], force: true, dry_run: true }
  await failure(lab.call('snapshot.delete', { body }), 'denied')
  const cancellation = { body: { volume: 'lab-db' } }
  assert.match((await failure(lab.call('backup.cancel', cancellation), 'denied')).why!, 'schedule')
  assert.is((await fixture.api.call('backup.cancel', cancellation)).cancelled, 'backup')
})

async function savedIn(target: string, backedUp: number[] = []) {
  const excerpt = excerptFor(await fixture.cluster.state(), target, new Set(backedUp))
  return (await dumpCluster(fixture.api.socketPath, excerpt)) as Record<string, object[]>
}

test("a project's target gets all of its objects, and none of another project", async () => {
  const whole = (await dumpCluster(fixture.api.socketPath)) as Record<string, object[]>
  const saved = await savedIn('lab-own')
  assert.not.match(JSON.stringify(saved).replace('rival-db@s', ''), rivalMarks)
  assert.is(saved.alert_target, undefined)
  for (const { section } of kinds.filter(one => !isSingle(one) && one.section !== 'alert_target')) {
    assert.ok(whole[section], `the fixture needs an object of the kind ${section}`)
    const isOwn = (entry: object) => /^\{"\w+":"(lab|p2")/.test(JSON.stringify(entry))
    assert.equal(saved[section], whole[section]!.filter(isOwn), section)
  }
})

test("the operator's own volume in such a target can be rebuilt too", async () => {
  const { id } = await fixture.api.call('volume.show', { params: { name: 'common' } })
  const saved = await savedIn('lab-own', [id])
  assert.match(JSON.stringify([saved.volume, saved.policy]), /"common".*"name":"default"/)
})

test('a target remains that of a project after the permission has ended', async () => {
  await fixture.api.call('project.set', { params: { name: 'lab' }, body: { targets: [] } })
  assert.ok(isOfProjects(await fixture.cluster.state(), 'lab-own'))
  assert.not.ok(isOfProjects(await fixture.cluster.state(), 'other'))
  await fixture.cluster.change(state => upkeeps.patch(state, 'other', { is_of_projects: true }))
  assert.ok(isOfProjects(await fixture.cluster.state(), 'other'))
})

test('no change names another project, in its reply or its refusal', async () => {
  // No gateway serves here, and a request does not wait for one that is down.
  await fixture.mutate(state => Object.assign(state.peers[1]!, { state: 'down' }))
  const all = new Map([...(await answers(/^(POST|PUT|PATCH)/)), ...(await answers(/^DELETE/))])
  assert.match(all.get('snapshot.delete ')!, 'lab-db@s')
  assert.equal(leaksIn(all), [])
})

test.run()
