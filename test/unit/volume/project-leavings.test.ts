// Tests what the deleted volumes of one project mean for the other projects, and for its successor.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import {
  createVolume,
  startTenants,
  type TenantFixture,
  takeSnapshot,
} from '../../helpers/fixtures/tenant-fixture.ts'

const test = suite('the deleted volumes of a project')
let site: TenantFixture

const clone = (name: string, copy: string) =>
  site.api.call('volume.clone', { params: { name }, body: { names: [copy], policy: null } })

before(test, async () => {
  site = await startTenants()
  await createVolume(site.lab, 'lab-image')
  await takeSnapshot(site.lab, 'lab-image@v1')
  await clone('lab-image@v1', 'lab-middle')
  await takeSnapshot(site.lab, 'lab-middle@v1')
  await clone('lab-middle@v1', 'shop-vm')
  await takeSnapshot(site.shop, 'shop-vm@v1')
  await clone('shop-vm@v1', 'shop-copy')
})
test.after(() => site.close())

test('the removal of a project names the clones that keep its data', async () => {
  const effectsOf = async (name: string) =>
    (await site.api.call('project.remove', { params: { name }, body: { dry_run: true } })).effects
  assert.match((await effectsOf('lab')).join('\n'), /until they are flattened or purged: shop-vm$/m)
  assert.not.match((await effectsOf('shop')).join('\n'), 'flattened')
})

test('the capacity shows a project only its own part of the recycle bin', async () => {
  for (const name of ['lab-middle', 'lab-image'])
    await site.lab.call('volume.delete', { params: { name } })
  const counts = [site.api, site.lab, site.shop].map(
    async api => (await api.call('capacity.show')).recycle_bin.volumes,
  )
  assert.equal(await Promise.all(counts), [2, 2, 0])
})

test('a successor learns which clone keeps the purged volumes of a deleted project', async () => {
  for (const { name } of await site.lab.call('volume.list_deleted'))
    await site.api.call('volume.purge', { params: { name } })
  await site.api.call('token.revoke', { params: { name: 'lab' } })
  await site.api.call('project.delete', { params: { name: 'lab' } })
  const body = { name: 'lab', prefix: null }
  const refusal = await failure(site.api.call('project.create', { body }), 'conflict')
  assert.match(refusal.next!, 'shoal volume flatten shop-vm')
})

test.run()
