// Tests the account of a project's space: reservations count, and so does the recycle bin.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Contract } from '../../../src/api/contract.ts'
import { VolumeService } from '../../../src/drivers/csi/volume-service.ts'
import { spaceReportOf } from '../../../src/services/cluster/capacity/space-limits.ts'
import { ProjectMeter } from '../../../src/services/volume/space/project-meter.ts'
import { SpaceWatch } from '../../../src/services/volume/space/watch.ts'
import { before } from '../../helpers/before.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import {
  createVolume,
  startTenants,
  type TenantFixture,
  takeSnapshot,
} from '../../helpers/fixtures/tenant-fixture.ts'

const test = suite('the space of a project')
const MiB = 2 ** 20
let site: TenantFixture

before(test, async () => {
  site = await startTenants({ used_max: 8 * MiB })
  const usage = { reservations_index: Number.MAX_SAFE_INTEGER, overcommitted_bytes: 0 }
  site.data.overrides.set('store.usage', () => ({ disks: { 1: usage, 2: usage, 3: usage } }))
})
test.after(() => site.close())

const limit = (name: string, body: Contract['project.set']['body']) =>
  site.api.call('project.set', { params: { name }, body })
const thick = (name: string, mebibytes: number) =>
  createVolume(site.lab, name, { size: mebibytes * MiB, thick: true })
const remove = (name: string) => site.api.call('volume.delete', { params: { name } })
const bin = async () =>
  (await site.shop.call('volume.list_deleted')).map(one => one.former_name).join(' ')
const used = async () => (await site.lab.call('project.list'))[0]!.used! / MiB

/** Lets the leader find `bytes` in every volume. */
async function measure(bytes: number): Promise<void> {
  const parts = { used: bytes, live: bytes, top: bytes, snapshots: 0, freeing: 0 }
  return new ProjectMeter(site.cluster, {
    spaceOf: () => ({ ...parts, is_estimate: false }),
  }).pass(await site.cluster.state())
}

test('no way to reserve space exceeds the limit, not even by a plan', async () => {
  await failure(thick('lab-huge', 64), 'no_space')
  await thick('lab-a', 4)
  await createVolume(site.lab, 'lab-thin', { size: 64 * MiB })
  await takeSnapshot(site.lab, 'lab-thin@s')
  await createVolume(site.api, 'outside', { size: 16 * MiB, thick: true })
  const earlier = site.data.proposals.length
  const clone = { names: ['lab-clone'], policy: null, thick: true }
  for (const attempt of [
    () => site.lab.call('volume.resize', { params: { name: 'lab-a' }, body: { size: 9 * MiB } }),
    () => site.lab.call('volume.set', { params: { name: 'lab-thin' }, body: { thick: true } }),
    () => site.lab.call('volume.clone', { params: { name: 'lab-thin@s' }, body: clone }),
    () => site.api.call('volume.rename', { params: { name: 'outside' }, body: { name: 'lab-b' } }),
  ])
    assert.match((await failure(attempt(), 'no_space')).why!, 'thick volumes would reserve')
  const later = site.data.proposals.slice(earlier)
  assert.not(later.some(one => one.type === 'plan_reservation' && one.need !== null))
  assert.is(await used(), 4)
})

test('the largest volumes of a full pool include their reservations', async () => {
  const pools = async () => new Map([[1, { fill: 0.99, available: 0 }]])
  await new SpaceWatch(site.cluster, site.services.clock, pools).pass(await site.cluster.state())
  const [largest] = spaceReportOf(await site.cluster.state()).largest
  assert.is(largest!.used, 16 * MiB)
})

test('concurrent reservations fill the limit exactly, and written blocks count once', async () => {
  const all = await Promise.allSettled([1, 2, 3].map(at => thick(`lab-r${at}`, 2)))
  assert.is(all.filter(one => one.status === 'fulfilled').length, 2)
  await measure(MiB)
  assert.is(await used(), 8 + 1)
  await measure(0)
})

test('a thick volume that leaves the recycle bin needs its room again', async () => {
  await remove('lab-a')
  await thick('lab-c', 4)
  const body = { name: null }
  await failure(site.lab.call('volume.restore', { params: { name: 'lab-a' }, body }), 'no_space')
})

test('a deleted volume stays in the recycle bin although its room is taken', async () => {
  await limit('shop', { size_max: MiB, volumes_max: 1, snapshots_max: 1 })
  for (const name of ['shop-a', 'shop-b', 'shop-c']) {
    await createVolume(site.shop, name)
    await takeSnapshot(site.shop, `${name}@s`)
    await remove(name)
  }
  assert.is(await bin(), 'shop-a shop-b shop-c')
  await limit('shop', { keep_deleted: true })
  await failure(createVolume(site.shop, 'shop-d'), 'no_space')
  await limit('shop', { keep_deleted: false })
  await createVolume(site.shop, 'shop-d')
  assert.is(await bin(), 'shop-a shop-b shop-c')
})

test('a project whose recycle bin fills its used space gets nothing new, but can restore', async () => {
  await limit('shop', { size_max: null, volumes_max: null, used_max: 2 * MiB })
  await measure(MiB)
  await failure(takeSnapshot(site.shop, 'shop-d@s'), 'no_space')
  assert.is(await bin(), 'shop-a shop-b shop-c')
  await site.shop.call('volume.restore', { params: { name: 'shop-a' }, body: { name: null } })
  await remove('shop-a')
})

test('GetCapacity reports the room of the project', async () => {
  const { capacity } = site.services
  const shown = await capacity.show()
  // The other peers of the fixture report no space.
  const policies = shown.policies.map(one => ({ ...one, available: 1024 * MiB }))
  capacity.show = async () => ({ ...shown, policies })
  const room = async (parameters = {}) => {
    const reply = await new VolumeService(site.shop, 'shop-').GetCapacity({ parameters })
    return [reply.available_capacity / MiB, reply.maximum_volume_size.value / MiB]
  }
  await limit('shop', { size_max: 10 * MiB, used_max: 8 * MiB })
  assert.equal(await room(), [4, 9])
  assert.equal(await room({ thick: 'true' }), [4, 4])
  await limit('shop', { volumes_max: 1 })
  assert.equal(await room(), [0, 0])
})

test.run()
