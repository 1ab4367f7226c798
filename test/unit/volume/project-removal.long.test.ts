// Tests that the removal of a project destroys only the volumes that the operator has agreed to.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { createVolume, takeSnapshot } from '../../helpers/fixtures/tenant-fixture.ts'

const test = suite('the removal of a project')
let site: ApiFixture

const remove = (body: { dry_run?: boolean; accept?: string }) =>
  site.api.call('project.remove', { params: { name: 'lab' }, body: { confirm: 'lab', ...body } })
const rename = (name: string, to: string) =>
  site.api.call('volume.rename', { params: { name }, body: { name: to, force: false } })

test.before.each(async () => {
  site = await startApi(data => Object.assign(data, { state: threePeers(), selfId: 1 }))
  await site.api.call('project.create', { body: { name: 'lab', prefix: null } })
  for (const name of ['lab-a', 'db', 'old']) await createVolume(site.api, name)
  await takeSnapshot(site.api, 'db@s')
  await site.api.call('volume.delete', { params: { name: 'old' } })
})
test.after.each(() => site.close())

const arrivals: Record<string, () => Promise<unknown>> = {
  created: () => createVolume(site.api, 'lab-new'),
  renamed: () => rename('db', 'lab-new'),
  cloned: () =>
    site.api.call('volume.clone', {
      params: { name: 'db@s' },
      body: { names: ['lab-new'], policy: null },
    }),
  restored: () =>
    site.api.call('volume.restore', { params: { name: 'old' }, body: { name: 'lab-new' } }),
}

for (const [how, arrive] of Object.entries(arrivals)) {
  test(`it does not start if a volume was ${how} into the project after the dry run`, async () => {
    const { plan } = await remove({ dry_run: true })
    await arrive()
    await failure(remove({ accept: plan }), 'conflict')
    assert.not((await site.api.call('project.show', { params: { name: 'lab' } })).suspended)
  })

  test(`no volume is ${how} into the project once it has started`, async () => {
    await remove({})
    assert.is((await failure(arrive(), 'busy')).message, 'project lab is being removed')
  })
}

test('a new snapshot, or a volume outside the project, leaves the plan valid', async () => {
  const { plan } = await remove({ dry_run: true })
  await takeSnapshot(site.api, 'lab-a@hourly')
  await createVolume(site.api, 'shop-a')
  assert.ok((await remove({ accept: plan })).task)
})

test('a project that is only suspended accepts volumes from an administrator', async () => {
  await site.api.call('project.set', { params: { name: 'lab' }, body: { suspended: true } })
  assert.is((await rename('db', 'lab-db')).name, 'lab-db')
})

test.run()
