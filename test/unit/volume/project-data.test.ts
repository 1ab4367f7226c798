// Tests what a tenant may do with its own data, and with what an admin shares.
// test/e2e/volumes/tenants.long.test.ts moves real data.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { transfersPerProjectMax } from '../../../src/api/access/project-scope.ts'
import type { ApiClient } from '../../../src/api/client.ts'
import { VolumeService } from '../../../src/drivers/csi/volume-service.ts'
import { planTurns } from '../../../src/services/tasks/turns.ts'
import { before } from '../../helpers/before.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import {
  createVolume,
  startTenants,
  type TenantFixture,
  takeSnapshot,
} from '../../helpers/fixtures/tenant-fixture.ts'

const test = suite('the data of a project')
const lab = { name: 'lab' }
let site: TenantFixture

before(test, async () => {
  site = await startTenants()
  for (const [api, name] of [
    [site.api, 'debian'],
    [site.lab, 'lab-a'],
    [site.shop, 'shop-a'],
  ] as const) {
    await createVolume(api, name)
    await takeSnapshot(api, `${name}@s`)
  }
})
test.after(() => site.close())

test('a tenant clones a shared image, but cannot change it, nor clone its successor', async () => {
  const params = { name: 'debian@s' }
  const clone = (api: ApiClient, name: string) =>
    api.call('volume.clone', { params, body: { names: [name], policy: null } })
  const remove = (api: ApiClient) =>
    api.call('snapshot.delete', {
      body: { snapshots: [params.name], force: false, dry_run: false },
    })
  await failure(clone(site.lab, 'lab-vm'), 'denied')
  await site.api.call('project.set', { params: lab, body: { images: [params.name] } })
  await clone(site.lab, 'lab-vm')
  await clone(site.api, 'shop-vm')
  assert.equal((await site.lab.call('snapshot.show', { params })).clones, ['lab-vm'])
  await failure(clone(site.lab, 'debian@s'), 'denied')
  const { volume_id } = await site.lab.call('snapshot.show', { params })
  await new VolumeService(site.lab, 'lab-').CreateVolume({
    name: 'claim',
    capacity_range: null,
    volume_capabilities: [{ block: {}, mount: null, access_mode: { mode: 1 } }],
    parameters: {},
    mutable_parameters: {},
    volume_content_source: { snapshot: { snapshot_id: `debian~${volume_id}@s` }, volume: null },
  })
  await failure(clone(site.shop, 'shop-b'), 'denied')
  await failure(remove(site.lab), 'denied')
  await failure(site.lab.call('snapshot.rollback', { params }), 'denied')
  await remove(site.api)
  await takeSnapshot(site.api, params.name)
  await failure(clone(site.lab, 'lab-later'), 'denied')
})

test('a tenant backs up only to its targets, within its limits, and sees only its jobs', async () => {
  const place = { type: 'directory', path: '/t' } as const
  await site.mutate(
    state => void state.sites.targets.push({ name: 't', place, is_encrypted: false, sealed: '00' }),
  )
  const options = { target: 't', full: false, limit: null }
  const backUp = (api: ApiClient, volume: string) =>
    api.call('backup.create', { body: { volume, ...options } })
  await failure(backUp(site.lab, 'lab-a'), 'denied')
  await failure(site.lab.call('backup.list', { params: { name: 't' } }), 'denied')
  await site.api.call('project.set', { params: lab, body: { targets: ['t'], snapshots_max: 1 } })
  await failure(backUp(site.lab, 'lab-a'), 'no_space')
  const group = { volumes: ['lab-a'], freeze: false, ...options }
  await failure(site.lab.call('backup.create_group', { body: group }), 'no_space')
  await site.api.call('project.set', { params: lab, body: { snapshots_max: null } })
  await backUp(site.lab, 'lab-a')
  await backUp(site.api, 'shop-a')
  assert.is((await site.lab.call('backup.status')).backups.map(one => one.volume).join(), 'lab-a')
})

test('a tenant neither sees nor cancels the jobs at other targets', async () => {
  const place = { type: 'directory', path: '/v' } as const
  const vault = { name: 'vault', place, is_encrypted: false, sealed: '00' }
  await site.mutate(state => void state.sites.targets.push(vault))
  const body = { volume: 'lab-a', target: 'vault', full: false, limit: null }
  await site.api.call('backup.create', { body })
  const cancel = () => site.lab.call('backup.cancel', { body: { volume: 'lab-a' } })
  const running = async (api: ApiClient) =>
    (await api.call('backup.status')).backups
      .filter(one => one.volume === 'lab-a' && one.state === 'running')
      .map(one => one.target)
  await cancel()
  await failure(cancel(), 'not_found')
  assert.equal([await running(site.api), await running(site.lab)], [['vault'], []])
})

test("a tenant cannot cancel the rollback of a group with another project's volume", async () => {
  const source = { target: 't', volume: 'x', chain: 'c', sequence: 0, snapshot: 's' }
  for (const [at, name] of ['lab-db', 'shop-db'].entries()) {
    await site.cluster.change(async () => ({
      type: 'start_restore_in_place',
      volume: (await createVolume(site.api, name)).id,
      source: { ...source, skips_damage: false },
      in_place: { saved: { name: 'before', identity: `${at}`.repeat(32) }, result: null },
    }))
  }
  const body = { volume: 'lab-db' }
  await failure(site.lab.call('backup.cancel', { body }), 'denied')
  assert.is((await site.api.call('backup.status')).restores.length, 2)
})

test("a tenant cannot restore what its volume held under another project's name", async () => {
  const { targets } = site.services.sites
  const { open } = targets
  const { cluster_id, volumes } = site.data.state!
  const origin = {
    chain: `20300101-000000-${cluster_id.slice(0, 8)}-0000`,
    manifest: { volume_id: volumes.find(one => one.name === 'lab-a')!.id },
  }
  const former = { volume: 'shop-a', snapshot: 's', doubt: null, isSigned: true, ...origin }
  targets.open = async () => ({ catalog: async () => [former] }) as never
  const selector = { target: 't', volume: 'lab-a', snapshot: 's' }
  const body = { ...selector, name: 'lab-copy', policy: null, skip_damaged: false }
  await failure(site.lab.call('backup.restore', { body }), 'not_found')
  targets.open = open
})

test('a target of a project cannot be removed, because another could get its name', async () => {
  const place = { type: 'directory', path: '/o' } as const
  const own = { name: 'own', place, is_encrypted: false, sealed: '00' }
  await site.mutate(state => void state.sites.targets.push(own))
  await site.api.call('project.set', { params: { name: 'shop' }, body: { targets: ['own'] } })
  await failure(site.api.call('backup_target.remove', { params: { name: 'own' } }), 'busy')
})

test("one project's jobs leave room for another's", () => {
  const job = (project: string, isRunning: boolean) =>
    ({ kind: 'backup', project, isRunning }) as const
  const fits = (project: string, running: string) => {
    const queue = [...[...running].map(one => job(one, true)), job(project, false)]
    return planTurns(queue, 0).start.length === 1
  }
  assert.equal(
    [
      fits('a', 'aaa'),
      fits('a', 'aaaa'),
      fits('b', 'aaaa'),
      fits('b', 'aaaab'),
      fits('z', 'aaaabcde'),
    ],
    [true, false, true, false, false],
  )
})

test('every operator has transfers, and that of a project only its own, in a limited number', async () => {
  const send = (api: ApiClient, volume: string) =>
    api.call('transfer.send', { body: { volume, from: null, to: 's' } })
  const end = (api: ApiClient, id: string) =>
    api.call('transfer.end', { params: { id }, body: { complete: false } })
  for (const prefix of [null, 'deb']) {
    const body = { name: `other-${prefix}`, role: 'operator', prefix, ttl_ms: 1e11 } as const
    const other = site.clientWith((await site.api.call('token.create', { body })).token)
    await end(other, (await send(other, 'debian')).id)
    if (prefix !== null) await failure(send(other, 'lab-a'), 'denied')
  }
  const ids: string[] = []
  while (ids.length < transfersPerProjectMax) ids.push((await send(site.lab, 'lab-a')).id)
  await failure(send(site.lab, 'lab-a'), 'busy')
  await failure(end(site.shop, ids[0]!), 'denied')
  await end(site.shop, (await send(site.shop, 'shop-a')).id)
  for (const id of ids) await end(site.lab, id)
})

test('a tenant reads only its own events, also as a stream', async () => {
  const stream = (await site.lab.events(0))[Symbol.asyncIterator]()
  const volumes = await site.api.call('volume.list')
  for (const name of ['shop-a', 'lab-a']) {
    const subject = `volume ${volumes.find(one => one.name === name)!.id}`
    await site.cluster.change(() => ({
      type: 'record_event',
      severity: 'warn',
      code: 'test',
      subject,
      message: `${name} is slow`,
    }))
  }
  assert.is((await site.lab.call('event.list')).map(one => one.message).join(), 'lab-a is slow')
  assert.is((await stream.next()).value.subject, 'volume lab-a')
  await stream.return?.()
})

test('a tenant reads only its own history, whatever others put into their requests', async () => {
  const forged = {
    authorization: `Bearer ${await site.createToken('forger', 'admin')}`,
    'content-type': 'application/json',
  }
  await site.send('POST /v1/volumes', forged, '"in lab-: "')
  await site.api.call('history.list')
  const entries = site.data.reports
    .map((request, at) => ({ id: at + 1, time_ms: 1, request }))
    .reverse()
  site.data.overrides.set('history.list', ({ before }) =>
    entries.filter(one => one.id < Number(before)),
  )
  const own = await site.lab.call('history.list', { query: { limit: 1000 } })
  assert.equal([...new Set(own.map(one => one.actor))], ['token lab'])
  assert.match(own[0]!.input, /^{"name":"lab-a"/)

  const params = { name: 'lab' }
  await site.api.call('token.revoke', { params })
  await site.api.call('project.delete', { params })
  await site.api.call('project.create', { body: { ...params, prefix: null, adopt: true } })
  const body = { ...params, role: 'viewer', project: 'lab', ttl_ms: 1e11 } as const
  const successor = site.clientWith((await site.api.call('token.create', { body })).token)
  assert.equal(await successor.call('history.list'), [])
})

test.run()
