// Tests that the dry run of a cluster file foresees what the limits of projects refuse.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ApiClient } from '../../../src/api/client.ts'
import { before } from '../../helpers/before.ts'
import {
  createVolume,
  startTenants,
  type TenantFixture,
} from '../../helpers/fixtures/tenant-fixture.ts'

const test = suite('limits of projects in a dry run')
let fixture: TenantFixture

before(test, async () => {
  fixture = await startTenants({ size_max: 10 * 2 ** 20, used_max: 4 * 2 ** 20, volumes_max: 3 })
  await createVolume(fixture.api, 'lab-old')
})
test.after(() => fixture.close())

const volume = (name: string, mib: number, keys = '') =>
  `[[volume]]\nname = "${name}"\nsize = "${mib}MiB"\n${keys}\n`
const project = (name: string, keys: string) => `[[project]]\nname = "${name}"\n${keys}\n`

function dryRun(file: string, api: ApiClient = fixture.api) {
  return api.call('cluster_file.plan', { body: { file } }).then(
    () => 'accepted',
    thrown => thrown.message,
  )
}

test('new and growing volumes count together', async () => {
  assert.is(await dryRun(volume('lab-a', 5) + volume('lab-old', 5)), 'accepted')
  for (const api of [fixture.api, fixture.lab]) {
    const tooLarge = volume('lab-a', 5) + volume('lab-old', 6)
    assert.match(await dryRun(tooLarge, api), 'project lab would exceed its limit of 10MiB')
  }
  const three = volume('lab-a', 1) + volume('lab-b', 1) + volume('lab-c', 1)
  assert.match(await dryRun(three), 'limit of 3 volumes')
  assert.match(await dryRun(volume('lab-a', 5, 'thick = true')), 'limit of 4MiB of used space')
})

test('the limits in the file replace the present ones', async () => {
  assert.is(await dryRun(project('lab', 'size_max = "none"') + volume('lab-a', 50)), 'accepted')
  const created = project('new', 'size_max = "1MiB"') + volume('new-a', 2)
  assert.match(await dryRun(created), 'project new would exceed its limit of 1MiB')
  const lowered = project('lab', 'volumes_max = 0') + volume('lab-old', 1)
  assert.is(await dryRun(lowered), 'accepted')
})

test('a policy that the file creates must be allowed', async () => {
  const file = `[[policy]]\nname = "two"\nreplicas = 2\n${volume('lab-a', 1, 'policy = "two"')}`
  assert.is(await dryRun(project('lab', 'policies = ["two"]') + file), 'accepted')
  await fixture.api.call('project.set', {
    params: { name: 'lab' },
    body: { policies: ['default'] },
  })
  assert.is(await dryRun(file), 'project lab may not use policy two')
})

test('a tenant learns nothing about the limits of another', async () => {
  assert.not.match(await dryRun(volume('lab-a', 50), fixture.shop), 'limit')
  const disguised = project('lab', 'prefix = "shop-"') + volume('shop-a', 50)
  assert.not.match(await dryRun(disguised, fixture.shop), 'limit')
})

test.run()
