// Tests that no grant comes back with an older copy of the cluster state. The grants are read from the
// kinds of a cluster file, so a new kind that lists its clients fails here until it is withdrawn too.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { type Inventory, nameOf, toDocument } from '../../../src/clients/apply/file.ts'
import { kinds } from '../../../src/clients/apply/kinds/index.ts'
import { readInventory } from '../../../src/clients/apply/plan.ts'
import { Rebuild } from '../../../src/clients/apply/rebuild.ts'
import { grantsIn, withoutAccess } from '../../../src/clients/apply/saved-access.ts'
import { updateCommand } from '../../../src/services/failover/changes.ts'
import { isEndedByRecovery, nextRecoveryStep } from '../../../src/services/failover/recovery.ts'
import { isOfProjects } from '../../../src/state/documents/project-targets.ts'
import { hasUnsettledRecovery } from '../../../src/state/documents/recovered-access.ts'
import { allServices } from '../../../src/state/exports/services.ts'
import { before } from '../../helpers/before.ts'
import type { RemoteFixture } from '../../helpers/fixtures/remote-fixture.ts'
import { startTwoCustomers } from '../../helpers/fixtures/two-customers.ts'

const test = suite('access after a recovery')
let fixture: RemoteFixture
let saved: Inventory

/** Returns the objects that give access. */
function openIn(inventory: Inventory): string[] {
  return [...inventory].flatMap(([kind, entries]) =>
    entries
      .filter(one => grantsIn(one).length > 0)
      .map(one => `${kind.section} ${nameOf(kind, one)}`),
  )
}

before(test, async () => {
  fixture = await startTwoCustomers()
  await fixture.cluster.change(state =>
    allServices(state).map(one => updateCommand(state, one, { ...one.settings, is_enabled: true })),
  )
  const attachment = { via: 'export', read_only: false, queues: 1, takeover: null } as const
  const owner = { type: 'operator' } as const
  for (const [name, type] of [
    ['lab-db', 'nbd_unix'],
    ['rival-db', 'vhost_user'],
  ] as const) {
    const { id: volume } = await fixture.api.call('volume.show', { params: { name } })
    const endpoint = { type, path: `/run/nbd.d/${name}.sock` }
    await fixture.cluster.change(() => [
      { type: 'attach', volume, peer: 2, ...attachment },
      { type: 'create_export', volume, peer: 2, endpoint, owner },
    ])
  }
  saved = await readInventory(fixture.api)
})
test.after(() => fixture.close())

test('every kind that refers to a host, or can be disabled, counts as a grant', () => {
  const granting = kinds.filter(
    kind =>
      'enabled' in kind.fields ||
      saved.get(kind)!.some(one => kind.references?.(one).some(([section]) => section === 'host')),
  )
  assert.ok(granting.some(kind => kind.section === 'nbd_export'))
  for (const { section } of granting) assert.match(openIn(saved).join(), `${section} lab`)
})

test('a recovery withdraws all of them, and says what it has taken', async () => {
  await fixture.mutate(state => {
    state.incarnation++
    // The state machine does this within the recovery.
    for (const target of state.iscsi.targets) target.is_enabled = false
  })
  const recovered = await fixture.cluster.state()
  assert.ok(allServices(recovered).every(one => isEndedByRecovery(recovered, one)))
  while (hasUnsettledRecovery(await fixture.cluster.state()))
    await fixture.cluster.change(nextRecoveryStep)
  assert.equal(openIn(await readInventory(fixture.api)), [])
  const events = (await fixture.cluster.state()).events.map(one => one.message).join('\n')
  assert.match(events, 'shoal export set lab-tls --host lab-host')
  assert.match(events, 'shoal service set lab-app --enable')
  assert.match(events, /rival-db@s.*shoal project set lab --image/)
  assert.match(events, /lab-own.*shoal project set lab --target/)
  assert.match(events, 'shoal export create lab-db --peer p2')
  assert.match(events, 'shoal export create rival-db --vhost-user --peer p2')
  const state = await fixture.cluster.state()
  assert.equal(
    state.exports.filter(one => one.endpoint.type !== 'nbd_tls'),
    [],
  )
  assert.equal(
    (await fixture.api.call('project.list')).flatMap(one => one.targets),
    [],
  )
  assert.ok(isOfProjects(state, 'lab-own'), "a customer's bucket still gets only an excerpt")
})

test('what the operator has renewed stays', async () => {
  const body = { hosts: ['lab-host'], read_only_hosts: [], remove_hosts: [] }
  await fixture.api.call('nbd.set', { params: { name: 'lab-tls' }, body })
  await fixture.cluster.change(nextRecoveryStep)
  assert.equal(openIn(await readInventory(fixture.api)), ['nbd_export lab-tls/p1'])
})

test('a rebuild creates none of them with its access, and names each', async () => {
  const closed = [...saved].map(([kind, all]) => [kind, all.map(one => withoutAccess(kind, one))])
  assert.equal(openIn(new Map(closed as never)), [])

  await fixture.api.call('service.delete', { params: { name: 'lab-app' } })
  // The pretended data process cannot create an export on a unix socket.
  const others = [...saved].map(([kind, all]) => [kind, all.filter(one => one.listen !== 'none')])
  const document = JSON.stringify(toDocument(new Map(others as never)))
  const rebuild = new Rebuild(fixture.api, document, { isDryRun: false, takesOver: true })
  await rebuild.beforeVolumes()
  const rows = await rebuild.afterVolumes(new Set(rebuild.volumes().keys()), [])
  assert.equal(
    rows.filter(one => one.state !== 'exists'),
    [{ kind: 'service', name: 'lab-app', state: 'created', why: null }],
  )
  assert.equal(openIn(await readInventory(fixture.api)), ['nbd_export lab-tls/p1'])
  assert.equal(
    rebuild.accessWarnings().map(one => one.split(' gives no access')[0]),
    openIn(saved).filter(one => one !== 'nbd_export lab-tls/p1'),
  )
})

test("a rebuilt project lacks its target, which is still known as a customer's", async () => {
  const place = { type: 'directory', path: '/late' } as const
  const target = { name: 'late-own', place, is_encrypted: false, sealed: '' }
  await fixture.cluster.change(() => ({ type: 'set_backup_target', target }))
  const document = JSON.stringify({ project: [{ name: 'late', targets: [target.name] }] })
  const granted = async () => (await fixture.api.call('project.list')).flatMap(one => one.targets)
  const seen: string[] = []
  // The rebuild may die after any of its requests.
  const call = async (...request: Parameters<typeof fixture.api.call>) => {
    const reply = await fixture.api.call(...request)
    seen.push(...(await granted()))
    return reply
  }
  const api = Object.create(fixture.api, { call: { value: call } })
  await new Rebuild(api, document, { isDryRun: false, takesOver: true }).beforeVolumes()
  assert.equal(seen, [])
  assert.equal((await fixture.api.call('project.show', { params: { name: 'late' } })).targets, [])
  assert.ok(isOfProjects(await fixture.cluster.state(), target.name))
})

test.run()
