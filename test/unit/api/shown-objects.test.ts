// Replaces an object by another of its name while a prompt is open. The console's dialog uses the same
// class, and test/e2e/console/console.test.ts covers it.
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { ShownObjects } from '../../../src/api/shown-objects.ts'
import { activateMutant } from '../../../src/common/mutants.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { type ApiFixture, failure, startApi } from '../../helpers/fixtures/api-fixture.ts'
import { threePeers } from '../../helpers/fixtures/cluster-fixture.ts'
import { confirmAfter } from '../../helpers/prompt.ts'

const test = suite('the objects that a prompt has shown')
let fixture: ApiFixture

test.before.each(async () => {
  fixture = await startApi(data => {
    data.state = threePeers()
    data.selfId = 1
  })
})
test.after.each(() => fixture.close())

const params = { name: 'db' }
const create = (name = 'db') =>
  fixture.api.call('volume.create', {
    body: { name, size: 2 ** 20, policy: null, block_size: 512 },
  })
const volumes = async () => (await fixture.api.call('volume.list')).map(one => one.name).sort()

async function replaceVolume() {
  await fixture.api.call('volume.rename', { params, body: { name: 'old' } })
  await create()
}

async function show(text: string) {
  const shown = new ShownObjects(names => fixture.api.call('identity.list', { body: { names } }))
  await shown.note(text)
  return shown
}

test('a prompt deletes the volume that it has shown, and no successor', async () => {
  await create()
  const refused = await confirmAfter(fixture.api.socketPath, 'volume delete db', replaceVolume)
  assert.match(refused.output, 'volume db is not the one that you were shown')
  assert.is.not(refused.code, 0)
  assert.equal(await volumes(), ['db', 'old'])

  const done = await confirmAfter(fixture.api.socketPath, 'volume delete db', () => create('other'))
  assert.is(done.code, 0, done.output)
  assert.equal(await volumes(), ['old', 'other'])
})

const snapshot = (name: string) =>
  fixture.api.call('snapshot.create', {
    body: { snapshots: [name], keep_ms: null, lock_ms: null, freeze: false },
  })

test('a prompt destroys no snapshot that was taken while it was open', async () => {
  await create()
  const line = 'volume delete db --purge'
  const refused = await confirmAfter(fixture.api.socketPath, line, () => snapshot('db@late'))
  assert.match(refused.output, 'this also affects snapshot db@late, which you were not shown')
  assert.is.not(refused.code, 0)
  assert.equal(await volumes(), ['db'])
})

test('a list may lose entries, but an entry is not replaced by another of its name', async () => {
  await create()
  await snapshot('db@a')
  await snapshot('db@b')
  const shown = await show('db')
  await new ApiClient(fixture.api.socketPath).boundTo(shown).call('snapshot.list')
  await fixture.api.call('snapshot.delete', {
    body: { snapshots: ['db@a'], force: false, dry_run: false },
  })
  await shown.verify()
  await snapshot('db@a')
  await failure(shown.verify(), 'conflict')
  // A dialog can be submitted again.
  await failure(shown.verify(), 'conflict')
})

test('a change is never repeated to compare its list', async () => {
  const shown = await show('')
  let sent = 0
  await shown.watch('token.revoke_user', { user: 'ada' }, async () => ({
    lasting: [],
    sent: ++sent,
  }))
  await shown.verify()
  assert.is(sent, 1)
})

test('a name is recognized in each form in which a command line or a prompt has it', async () => {
  await create()
  const texts = ['db@nightly', 'nas/db', '--volume=db', 'web,db', 'destroy db.', "'db': it has"]
  const all = await Promise.all(texts.map(show))
  await replaceVolume()
  for (const shown of all) await failure(shown.verify(), 'conflict')
})

test('a replacement after the check is refused by the daemon', async () => {
  await create()
  const shown = await show('db')
  await shown.verify()
  await replaceVolume()
  const api = fixture.api.boundTo(shown)
  await failure(api.call('volume.label', { params, body: { labels: { a: 'b' } } }), 'conflict')
})

test('the daemon checks every kind of object, wherever the request names it', async () => {
  const { api } = fixture
  const createProject = () => api.call('project.create', { body: { name: 'shop', prefix: null } })
  const createTokenAfterSwap = async (name: string) => {
    const shown = await show('a token for shop').finally(() => activateMutant(null))
    await api.call('project.delete', { params: { name: 'shop' } })
    await createProject()
    const body = { name, role: 'operator', project: 'shop', ttl_ms: 60_000 } as const
    return new ApiClient(api.socketPath).boundTo(shown).call('token.create', { body })
  }
  await createProject()
  await failure(createTokenAfterSwap('refused'), 'conflict')
  activateMutant('ShownForgotten')
  await createTokenAfterSwap('granted')
})

test('a project that was changed is the same one, and one that was created again is not', async () => {
  const { api } = fixture
  const createProject = () => api.call('project.create', { body: { ...params, prefix: null } })
  await createProject()
  const shown = await show('db')
  await api.call('project.set', { params, body: { volumes_max: 3 } })
  await shown.verify()
  await api.call('project.delete', { params })
  await shown.verify()
  await createProject()
  assert.match((await failure(shown.verify(), 'conflict')).message, 'project db')
})

test('no command has a prompt of its own', () => {
  const src = join(packageRoot, 'src')
  const asking = (readdirSync(src, { recursive: true }) as string[])
    .filter(name => name.endsWith('.ts'))
    .filter(name =>
      /import .*\bconfirm\b.*\/confirm\.ts/.test(readFileSync(join(src, name), 'utf8')),
    )
  // The second asks before there is a cluster, and so before any object has a name. The third asks
  // about units and directories of its machine, and uses no daemon.
  assert.equal(asking.sort(), [
    'cli/base-command.ts',
    'cli/first-membership.ts',
    'commands/service/allow.ts',
  ])
})

test.run()
