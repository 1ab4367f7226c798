// Tests how volumes leave and re-enter the limits of a project through the recycle bin.
// project-space.test.ts tests the space that they use there.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Contract } from '../../../src/api/contract.ts'
import { projects } from '../../../src/state/documents/projects.ts'
import { before } from '../../helpers/before.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { createVolume, takeSnapshot } from '../../helpers/fixtures/tenant-fixture.ts'

const test = suite('the recycle bin of a project')
const MiB = 2 ** 20
let site: ApiFixture

before(test, async () => {
  site = await startApi(data => Object.assign(data, { state: threePeers(), selfId: 1 }))
})
test.after(() => site.close())

const create = (name: string) => createVolume(site.api, name)
const remove = (name: string) => site.api.call('volume.delete', { params: { name } })
const restore = (name: string) =>
  site.api.call('volume.restore', { params: { name }, body: { name: null } })
const limit = (name: string, body: Contract['project.set']['body']) =>
  site.api.call('project.set', { params: { name }, body })

/** Creates a project for one volume, with `NAME-old` and its snapshot in the recycle bin. */
async function withDeletedVolume(name: string): Promise<void> {
  await site.api.call('project.create', { body: { name, prefix: null, volumes_max: 1 } })
  await create(`${name}-old`)
  await takeSnapshot(site.api, `${name}-old@s`)
  await remove(`${name}-old`)
}

test('a restore needs room for the volume, its size and its snapshots', async () => {
  await withDeletedVolume('back')
  await create('back-new')
  await takeSnapshot(site.api, 'back-new@s')
  const roomy = { volumes_max: 2, size_max: 2 * MiB, snapshots_max: 2 }
  for (const tight of [{ volumes_max: 1 }, { size_max: MiB }, { snapshots_max: 1 }]) {
    await limit('back', { ...roomy, ...tight })
    await failure(restore('back-old'), 'no_space')
  }
  await limit('back', roomy)
  await restore('back-old')
})

test('a restore and a creation never both get the room of one deleted volume', async () => {
  for (const name of ['early', 'late']) {
    await withDeletedVolume(name)
    const requests = [() => restore(`${name}-old`), () => create(`${name}-new`)]
    if (name === 'late') requests.reverse()
    const all = await Promise.allSettled(requests.map(request => request()))
    assert.is(all.filter(one => one.status === 'fulfilled').length, 1)
  }
})

test('snapshots that stay usable after the deletion of their volume still count', async () => {
  await site.api.call('project.create', { body: { name: 'csi', prefix: null, snapshots_max: 1 } })
  for (const name of ['csi-old', 'csi-new']) await create(name)
  await takeSnapshot(site.api, 'csi-old@s')
  await site.services.recycleBin.delete('csi-old', false, true)
  await failure(takeSnapshot(site.api, 'csi-new@s'), 'no_space')
  await restore('csi-old')
})

test('a project of release 1.1 counts its recycle bin until an admin decides otherwise', async () => {
  await withDeletedVolume('kept')
  await site.cluster.change(
    projects.edit('kept', old => {
      const { keep_deleted: _, ...earlier } = old!
      return earlier
    }),
  )
  assert.is((await limit('kept', { snapshots_max: 9 })).keep_deleted, true)
  await failure(create('kept-new'), 'no_space')
  await limit('kept', { keep_deleted: false })
  await create('kept-new')
})

test.run()
