// Tests that a project gives up deleted volumes only for a request that has succeeded.
// project-space.test.ts tests which volumes it chooses.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Contract } from '../../../src/api/contract.ts'
import { projectClaims } from '../../../src/services/cluster/projects/admission.ts'
import { asRequest } from '../../../src/services/cluster/projects/request-end.ts'
import { projects } from '../../../src/state/documents/projects.ts'
import { before } from '../../helpers/before.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { createVolume, takeSnapshot } from '../../helpers/fixtures/tenant-fixture.ts'

const test = suite('the purges of a project')
const MiB = 2 ** 20
const usage = { reservations_index: Number.MAX_SAFE_INTEGER, overcommitted_bytes: 0 }
let site: ApiFixture

before(test, async () => {
  site = await startApi(data => Object.assign(data, { state: threePeers(), selfId: 1 }))
  site.data.overrides.set('store.usage', () => ({ disks: { 1: usage, 2: usage, 3: usage } }))
})
test.after(() => site.close())

const create = (name: string, thick = false) => createVolume(site.api, name, { thick })
const remove = (name: string) => site.api.call('volume.delete', { params: { name } })
const restore = (name: string) =>
  site.api.call('volume.restore', { params: { name }, body: { name: null } })
const limit = (name: string, body: Contract['project.set']['body']) =>
  site.api.call('project.set', { params: { name }, body })
const binOf = async (name: string) =>
  (await site.api.call('volume.list_deleted'))
    .map(one => one.former_name)
    .filter(one => one.startsWith(name))
    .join(' ')

/** Creates a project whose last room is taken by the deleted volume `NAME-old`. */
async function fullProject(name: string, volumes_max = 1): Promise<void> {
  await site.api.call('project.create', { body: { name, prefix: null, volumes_max } })
  await create(`${name}-old`)
  await remove(`${name}-old`)
}

test('a command that the cluster rejects purges nothing', async () => {
  await fullProject('quota')
  const body = { name: 'q', role: 'operator', prefix: 'quota-n', quota: MiB, ttl_ms: 1e11 } as const
  await site.api.call('token.create', { body })
  const refusal = await createVolume(site.api, 'quota-new', { size: 2 * MiB }).then(String, String)
  assert.match(refusal, 'exceed their quota')
  assert.is(await binOf('quota'), 'quota-old')
})

test('a request that fails after its first command purges nothing', async () => {
  await fullProject('thick')
  usage.overcommitted_bytes = MiB
  const { message } = await failure(create('thick-new', true), 'no_space')
  usage.overcommitted_bytes = 0
  assert.match(message, 'cannot be reserved')
  assert.is(await binOf('thick'), 'thick-old')
  await create('thick-new', true)
  assert.is(await binOf('thick'), '')
  assert.is(projectClaims.all(await site.cluster.state()).size, 0)
})

test('a backup that cannot start purges nothing', async () => {
  await site.api.call('project.create', { body: { name: 'job', prefix: null, snapshots_max: 1 } })
  for (const name of ['job-old', 'job-db']) await create(name)
  await takeSnapshot(site.api, 'job-old@s')
  await remove('job-old')
  const { backups } = site.services.sites
  const start = () => backups.create('job-db', 'unknown', false, null)
  await failure(site.services.projects.withRoomForSnapshots(['job-db'], start), 'not_found')
  assert.is(await binOf('job'), 'job-old')
})

test('a restore and a creation never both get the room of one deleted volume', async () => {
  for (const name of ['early', 'late']) {
    await fullProject(name)
    const requests = [() => restore(`${name}-old`), () => create(`${name}-new`)]
    if (name === 'late') requests.reverse()
    const all = await Promise.allSettled(requests.map(request => request()))
    assert.is(all.filter(one => one.status === 'fulfilled').length, 1)
  }
  await fullProject('during')
  await asRequest(async () => {
    await site.services.volumes.create({
      name: 'during-new',
      size: MiB,
      policy: null,
      block_size: 512,
    })
    await failure(restore('during-old'), 'busy')
  })
  assert.is(await binOf('during'), '')
})

test('concurrent requests purge one volume each', async () => {
  await fullProject('many', 3)
  for (const name of ['many-b', 'many-c']) await create(name).then(() => remove(name))
  await Promise.all([create('many-x'), create('many-y')])
  assert.is(await binOf('many'), 'many-c')
})

test('a project of release 1.1 keeps its recycle bin until an admin decides otherwise', async () => {
  await fullProject('kept')
  await projects.update(site.cluster, 'kept', old => {
    const { keep_deleted: _, ...earlier } = old!
    return earlier
  })
  assert.is((await limit('kept', { snapshots_max: 9 })).keep_deleted, true)
  await failure(create('kept-new'), 'no_space')
  await limit('kept', { keep_deleted: false })
  await create('kept-new')
})

test.run()
