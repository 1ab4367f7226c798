// Tests that a task stays with the project for which it was started, and that its request runs the
// checks of its steps. No runner is started, so each task stays at its first step.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ApiClient } from '../../../src/api/client.ts'
import { taskRecords } from '../../../src/state/documents/tasks.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { startTenants, type TenantFixture } from '../../helpers/fixtures/tenant-fixture.ts'

const test = suite('the tasks of a project')
const params = { name: 'lab' }
let site: TenantFixture

const download = (volume: string, snapshot?: string) => {
  const body = { volume, url: 'http://127.0.0.1:1/a.raw', policy: null, block_size: 512 } as const
  return site.api.call('import.download', { body: { ...body, ...(snapshot && { snapshot }) } })
}
const apply = async (api: ApiClient, ...names: string[]) => {
  const file = JSON.stringify({ volume: names.map(name => ({ name, size: '1MiB' })) })
  return { task: (await api.call('cluster_file.apply', { body: { file } })).task! }
}
const remove = (body = {}) =>
  site.api.call('project.remove', { params, body: { confirm: 'lab', ...body } })
const stateOf = async (id: string) => (await site.api.call('task.show', { params: { id } })).state

test.before.each(async () => {
  site = await startTenants()
})
test.after.each(() => site.close())

const starts: Record<string, () => Promise<{ task: string }>> = {
  'an import': () => download('lab-db'),
  "an administrator's cluster file": () => apply(site.api, 'lab-db'),
  "a tenant's cluster file": () => apply(site.lab, 'lab-db'),
}

for (const [what, start] of Object.entries(starts)) {
  test(`${what} keeps its project from being deleted`, async () => {
    const { task } = await start()
    await site.api.call('token.revoke', { params })
    const refusal = await failure(site.api.call('project.delete', { params }), 'busy')
    assert.match(refusal.next!, `shoal task cancel ${task}`)
  })

  test(`the removal of a project announces and cancels ${what}, and no other task`, async () => {
    const [own, other] = [await start(), await download('shop-db')]
    assert.match((await remove({ dry_run: true })).effects[0]!, /^cancel the [^,]+$/)
    assert.is(await stateOf(own.task), 'running')
    await remove()
    assert.equal([await stateOf(own.task), await stateOf(other.task)], ['undoing', 'running'])
  })
}

test("a tenant's task from release 3.0 belongs to the project of its token", async () => {
  const { task } = await apply(site.lab, 'lab-db')
  await site.cluster.change(
    taskRecords.edit(task, record => {
      const { destinations: _, ...older } = record!
      return older
    }),
  )
  await remove()
  assert.is(await stateOf(task), 'undoing')
})

test('a removal does not cancel a task that also writes elsewhere', async () => {
  const { task } = await apply(site.api, 'lab-db', 'shop-db')
  assert.match((await failure(remove({ dry_run: true }), 'busy')).next!, task)
})

test('an upload does not land in a project that was created while it arrived', async () => {
  async function* image(): AsyncGenerator<Buffer> {
    await site.api.call('token.revoke', { params })
    await site.api.call('project.delete', { params })
    await site.api.call('project.create', { body: { name: 'lab', prefix: null } })
    yield Buffer.alloc(4096, 1)
  }
  const options = { force: false, verify: true, allow_unencrypted_files: false }
  const wanted = { volume: 'lab-db', policy: null, block_size: 512, ...options } as const
  const names = { token: 'lab', tokenHash: null, ancestor: null, user: null, via: null }
  const caller = { ...names, role: 'operator', prefix: 'lab-' } as const
  await failure(site.services.imports.upload(wanted, image(), caller), 'conflict')
  assert.is(taskRecords.all(await site.cluster.state(0)).size, 0)
})

test('an import gets the policy of its project, and needs room for its snapshot', async () => {
  await site.api.call('policy.create', { body: { name: 'lab', copies: 2 } as never })
  await site.api.call('project.set', { params, body: { policies: ['lab'], snapshots_max: 0 } })
  await failure(download('lab-db', 'base'), 'no_space')
  assert.ok((await download('lab-db')).task)
})

test.run()
