// Tests each place where a label, a name or a prefix selects objects, with a hostile tenant of the
// project `lab`. docs/operating/projects.md lists those places.

import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { systemClock } from '../../../src/common/clock.ts'
import { backupLabels, engineNameLabel, scheduleLabel } from '../../../src/common/labels.ts'
import { createLog } from '../../../src/common/log.ts'
import { Loops } from '../../../src/common/loop.ts'
import { startRecordUpgrade } from '../../../src/daemon/record-upgrade.ts'
import { nameLabel } from '../../../src/drivers/csi/requests.ts'
import { SnapshotService } from '../../../src/drivers/csi/snapshot-service.ts'
import { namedSchedules, scheduleWrites } from '../../../src/state/schedules/records.ts'
import { before } from '../../helpers/before.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import {
  createVolume,
  startTenants,
  type TenantFixture,
  takeSnapshot,
} from '../../helpers/fixtures/tenant-fixture.ts'

const test = suite('selectors and projects')
const labels = { app: 'shop' }
let site: TenantFixture

before(test, async () => {
  site = await startTenants()
  await createVolume(site.api, 'plain', { labels })
  await createVolume(site.shop, 'shop-db', { labels })
  await createVolume(site.lab, 'lab-a', { labels })
  const place = { type: 'directory', path: '/t' } as const
  await site.mutate(state => {
    state.sites.targets.push({ name: 't', place, is_encrypted: false, sealed: '' })
  })
})
test.after(() => site.close())

/** Sets the schedule `s`, and returns its volumes. */
async function selected(fields: object): Promise<string> {
  const body = { name: 's', every_ms: 3.6e6, keep: [{ period_ms: 3.6e6, count: 2 }], ...fields }
  return (await site.api.call('named_schedule.set', { body: body as never })).volumes.join(' ')
}

test("a tenant's label or policy joins neither a group nor a target of others", async () => {
  for (const selector of [{ labels: ['app=shop'] }, { policy: 'default' }])
    for (const kind of [{ group: true }, { target: 't' }]) {
      assert.is(await selected({ ...selector, ...kind }), 'plain')
      assert.is(await selected({ ...selector, ...kind, project: 'shop' }), 'shop-db')
    }
  assert.is(await selected({ group: true }), 'plain')
})

test('single snapshots and backups of all volumes still cover the projects', async () => {
  assert.is(await selected({ labels: ['app=shop'] }), 'plain shop-db lab-a')
  assert.is(await selected({ target: 't' }), 'plain shop-db lab-a')
})

test('a schedule needs its project', async () => {
  await failure(selected({ project: 'other' }), 'not_found')
  await site.api.call('project.create', { body: { name: 'other', prefix: null } })
  await selected({ project: 'other' })
  await failure(site.api.call('project.delete', { params: { name: 'other' } }), 'busy')
})

test("a token's prefix is passed over too, and the status names a volume that gets no backup", async () => {
  const schedule = { labels: ['app=shop'], target: 't' }
  const createToken = (prefix: string) => {
    const body = { name: `${prefix}token`, role: 'operator', ttl_ms: 3.6e6, prefix }
    return site.api.call('token.create', { body: body as never })
  }
  await selected(schedule)
  assert.match((await failure(createToken('pl'), 'refused')).message, 'plain would drop out')
  await createToken('k8s-')
  await createVolume(site.api, 'k8s-a', { labels })
  assert.is(await selected(schedule), 'plain')
  const { reasons } = await site.api.call('status.show')
  assert.match(reasons.find(one => one.code === 'schedule_skips_volume')!.message, 'and 2 more')
  assert.is(await selected({ labels: ['app=shop'] }), 'plain shop-db lab-a k8s-a')
})

test('an upgrade closes the schedules to tenants, and keeps the volumes that they had', async () => {
  const volumes = async () =>
    (await site.api.call('named_schedule.list')).map(one => one.volumes.join(' '))
  await selected({ group: true })
  await site.mutate(state => Object.assign(state, { level: 4 }))
  await site.cluster.change(state => {
    const { project: _, ...earlier } = namedSchedules(state).find(one => one.name === 's')!
    const schedules = [earlier, { ...earlier, name: 'u', project: null }]
    return schedules.flatMap(one => scheduleWrites(state, one))
  })
  const before = ['plain shop-db lab-a k8s-a', 'plain k8s-a']
  const leader = startRecordUpgrade(new Loops(systemClock, createLog('error')), site.cluster)
  site.peer.onChange(() => leader.wake())
  await site.api.call('cluster.upgrade').finally(() => leader.stop())
  await createVolume(site.lab, 'lab-new', {})
  await createVolume(site.api, 'k8s-new', {})
  assert.equal(await volumes(), before)
  assert.is(await selected({ group: true, freeze: true }), before[0])
  for (const name of ['lab-new', 'k8s-new', 'k8s-a'])
    await site.api.call('volume.delete', { params: { name } })
})

test('a tenant cannot set the labels of containers, schedules and backups', async () => {
  await failure(createVolume(site.lab, 'lab-b', { labels: { [engineNameLabel]: 'db' } }), 'denied')
  for (const key of [scheduleLabel, ...Object.values(backupLabels)])
    await failure(takeSnapshot(site.lab, 'lab-a@s', { [key]: 't' }), 'usage')
})

test("a tenant's list selects only its own volumes", async () => {
  const listed = await site.lab.call('volume.list', { query: { label: ['app'] } })
  assert.is(listed.map(one => one.name).join(), 'lab-a')
  await failure(site.lab.call('volume.list', { query: { prefix: 'shop-' } }), 'denied')
})

test("a Kubernetes driver without a limited token ignores a tenant's labels", async () => {
  await takeSnapshot(site.lab, 'lab-a@s', { [nameLabel]: 'nightly', 'csi.group': 'nightly' })
  const driver = new SnapshotService(site.api, 'shop-')
  const request = { name: 'nightly', source_volume_ids: ['shop-db'], parameters: {} }
  const { group_snapshot } = await driver.CreateVolumeGroupSnapshot(request)
  const snapshot_ids = group_snapshot.snapshots.map(one => one.snapshot_id)
  await driver.DeleteVolumeGroupSnapshot({ group_snapshot_id: 'nightly', snapshot_ids })
  assert.is((await site.api.call('snapshot.list')).map(one => one.name).join(), 'lab-a@s')
})

test.run()
