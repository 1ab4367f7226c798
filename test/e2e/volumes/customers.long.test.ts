// Takes three customers of a hosting company through their life, on real peers. The operator uses the local
// API, and each customer the remote one with a token of its own project.
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import type { Reply } from '../../../src/api/contract.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { shoalPath } from '../../helpers/run-shoal.ts'
import { outcomeOf } from '../../helpers/scenarios/tasks.ts'
import { until } from '../../helpers/until.ts'

const test = suite('customers')
const site = new Site()
const successor = new Site()
const MiB = 2 ** 20
const dayMs = 86_400_000
const target = 'vault'
const names = ['ann', 'bob', 'cat']
const clonesEach = 10
const image = noise(1, 4 * MiB)
/** The content of the volumes that differ from the image. */
const contents = new Map<string, Buffer>()
const customers = new Map<string, { api: ApiClient; token: string }>()
const as = (name: string) => customers.get(name)!.api
const file = (name: string) => join(site.dir, name)
const backupsAt = (api: ApiClient) => api.call('backup.list', { params: { name: target } })
const storedIn = (all: Reply<'backup.list'>) => all.reduce((sum, one) => sum + one.stored!, 0)
const addTarget = () => `backup target add ${target} file://${file(target)} --no-encrypt`

async function admit(name: string): Promise<void> {
  await site.run(`project create ${name} --target ${target} --image debian@v1 --volumes-max 15`)
  const body = { name, role: 'operator', project: name, ttl_ms: dayMs } as const
  const { token } = await site.api.call('token.create', { body })
  const { url, ca_file } = site.peer('p2')
  const api = new ApiClient({ url, token, ca: readFileSync(ca_file, 'utf8') })
  await until('the token', () => api.call('token.whoami').then(Boolean))
  customers.set(name, { api, token })
}

/** Runs a line of a shell, in which `shoal` has the token of a customer. */
function shell(name: string, line: string): Promise<string> {
  const { url, ca_file } = site.peer('p2')
  const { token } = customers.get(name)!
  const access = [`SHOAL_SERVER=${url}`, `SHOAL_CA_FILE=${ca_file}`, `SHOAL_TOKEN=${token}`]
  return tool(
    'env',
    ...access,
    'bash',
    '-eo',
    'pipefail',
    '-c',
    line.replaceAll('shoal ', `${shoalPath} `),
  )
}

async function change(volume: string, offset: number, data: Buffer): Promise<void> {
  if (!contents.has(volume)) contents.set(volume, Buffer.from(image))
  await site.write(volume, contents.get(volume)!, offset, data)
}

before(test, async () => {
  await site.up('--disk-size', '512MiB', '--no-volume')
  mkdirSync(file(target))
  await site.run(addTarget())
  await site.run('volume create debian --size 4MiB')
  await site.write('debian', Buffer.from(image), 0, image)
  await site.run('snapshot create debian@v1')
  await site.backUp('debian', target)
  for (const name of names) await admit(name)
})
test.after(async () => {
  await site.down()
  await successor.down()
})

test('one schedule backs up 30 clones of all customers, which add next to nothing to their image', async () => {
  const alone = storedIn(await backupsAt(site.api))
  for (const name of names) {
    const clones = Array.from({ length: clonesEach }, (_, at) => `${name}-${at}`)
    const body = { names: clones, policy: null, labels: { nightly: 'yes' } }
    await as(name).call('volume.clone', { params: { name: 'debian@v1' }, body })
  }
  const schedule = `schedule add nightly --label nightly --to ${target} --every 1d --keep 7d`
  assert.match(await site.run(`${schedule} --dry-run`), 'it leaves out ann-0')
  await site.run(`${schedule} --all-projects`)
  for (let count = 10; count <= 30; count += 10)
    await until('the backups', async () => (await backupsAt(site.api)).length > count)
  const ratio = storedIn(await backupsAt(site.api)) / alone
  assert.ok(ratio <= 1.2, `the backups take ${ratio} times the space of the image`)
  const own = await backupsAt(as('bob'))
  assert.equal([...new Set(own.map(one => [one.project, one.state]).map(String))], ['bob,ok'])
  assert.not.match(JSON.stringify(own), 'debian')
})

test('a customer uploads images, from a file and from a pipe', async () => {
  writeFileSync(file('own.raw'), noise(2, MiB))
  await tool('qemu-img', 'convert', '-O', 'qcow2', file('own.raw'), file('own.qcow2'))
  await shell('cat', `shoal volume import cat-file ${file('own.qcow2')}`)
  await shell('cat', `shoal volume import cat-pipe - --size 1MiB --format raw <${file('own.raw')}`)
  for (const name of ['cat-file', 'cat-pipe']) await site.assertContent(name, noise(2, MiB))
})

test('a new limit slows the writes of a volume that is in use, but neither its reads nor another customer', async () => {
  const params = { name: 'ann-1' }
  const before = await site.api.call('volume.show', { params })
  const commands = (verb: string) =>
    Array.from({ length: 12 }, (_, at) => `${verb} ${at * 4096} 4096`)
  await site.withExport('ann-1', async uri => {
    await qemuIo(uri, ...commands('write'))
    await site.run('project set ann --write-iops-max 4')
    const waitedSeconds = async () => {
      const text = await tool(
        'curl',
        '-s',
        '--unix-socket',
        site.peer('p1').server.slice(5),
        'http://shoal/metrics',
      )
      return Number(
        /shoal_volume_throttled_seconds_total{[^}]*"ann-1"[^}]*} (\S+)/.exec(text)?.[1] ?? 0,
      )
    }
    await qemuIo(uri, ...commands('read'))
    assert.is(await waitedSeconds(), 0)
    const startMs = performance.now()
    const writing = qemuIo(uri, ...commands('write'))
    const stats = await as('ann').call('stats.show', { query: { window_ms: 2_000 } })
    await writing
    assert.ok(performance.now() - startMs > 2_000)
    assert.equal([stats.projects.map(one => one.name), stats.disks], [['ann'], []])
    assert.equal((await as('bob').call('stats.show', { query: { window_ms: 100 } })).volumes, [])
  })
  const after = await as('ann').call('volume.show', { params })
  assert.equal([after.policy, after.parent, after.conversion], [before.policy, null, null])
  assert.equal((await site.api.call('volume.show', { params })).parent, before.parent)
  await site.run('project set ann --write-iops-max none')
})

test('a customer restores the backup of a time, and gets a clone again', async () => {
  await change('bob-0', MiB, noise(3, 8192))
  contents.get('bob-0')!.fill(0, 2 * MiB, 3 * MiB)
  await site.withExport('bob-0', uri => qemuIo(uri, `discard ${2 * MiB} ${MiB}`))
  await shell('bob', `shoal backup create bob-0 --to ${target} --wait`)
  const [then, time] = [Buffer.from(contents.get('bob-0')!), new Date().toISOString()]
  await change('bob-0', 0, noise(4, 4096))
  await shell('bob', `shoal backup create bob-0 --to ${target} --wait`)
  await shell('bob', `shoal backup restore ${target}/bob-0 bob-old --at ${time} --wait`)
  await site.assertContent('bob-old', then)
  const { parent } = await site.api.call('volume.show', { params: { name: 'bob-old' } })
  assert.is(parent?.snapshot, 'debian@v1')
  // The first backup of this chain has a write and a discard over the image.
  await shell('bob', `shoal backup create bob-old --to ${target} --wait`)
  contents.set('bob-old', then)
  await site.write('bob-old', Buffer.from(then), 3 * MiB, noise(5, 4096))
  await shell('bob', `shoal backup restore ${target}/bob-old bob-old --rollback --wait`)
  await site.assertContent('bob-old', then)
  const billed = storedIn(await backupsAt(as('bob')))
  await until(
    'the bill',
    async () => (await as('bob').call('project.list'))[0]!.backup_bytes[target] === billed,
  )
})

test('a suspended customer can neither call nor read, and loses nothing', async () => {
  await site.run('snapshot create bob-1@open')
  const body = { volume: 'bob-1@open', kind: 'nbd' } as const
  const ofSnapshot = await site.api.call('export.create', { body })
  const readSnapshot = () =>
    tool('qemu-io', '-r', '-f', 'raw', ofSnapshot.uri, '-c', 'read 0 4096').then(
      () => true,
      () => false,
    )
  assert.ok(await readSnapshot())
  await site.withExport('bob-0', async uri => {
    await site.run('project suspend bob --confirm bob')
    const isRefused = (command: string) =>
      qemuIo(uri, command).then(
        () => false,
        () => true,
      )
    await until('the suspension', () => isRefused('read 0 4096'))
    assert.ok(await isRefused('write 0 4096'))
    await until('that of the snapshot', async () => !(await readSnapshot()))
    await failure(as('bob').call('volume.list'), 'denied')
    await as('ann').call('volume.list')
    await site.backUp('bob-0', target)
    await site.restore(
      target,
      'bob-1',
      (await backupsAt(site.api)).find(one => one.volume === 'bob-1')!.snapshot,
      'bob-copy',
    )
    await site.run('project resume bob')
    await until('the resumption', async () => !(await isRefused('read 0 4096')))
  })
  await until('that of the snapshot', readSnapshot)
  await site.run(`export delete ${ofSnapshot.id}`)
  await site.assertContent('bob-0', contents.get('bob-0')!)
})

test('a customer leaves with one command, and its successor gets nothing', async () => {
  await as('ann').call('export.create', { body: { volume: 'ann-2', kind: 'nbd' } })
  await as('ann').call('volume.delete', { params: { name: 'ann-3' } })
  assert.match(await site.run('project show ann'), /in use +ann-2/)
  await site.run('project delete ann --with-volumes --with-backups --confirm ann --wait')
  const left = JSON.stringify([
    await site.api.call('volume.list', { query: { active: true } }),
    await site.api.call('volume.list_deleted'),
    await site.api.call('token.list'),
    await backupsAt(site.api),
  ])
  assert.not.match(left, 'ann')
  await until('the revocation', () =>
    failure(as('ann').call('volume.list'), 'unauthorized').then(Boolean),
  )

  const body = { with_backups: false, confirm: 'cat' }
  const { task } = await site.api.call('project.remove', { params: { name: 'cat' }, body })
  assert.is((await outcomeOf(site.api, task!)).state, 'done')
  assert.ok((await backupsAt(site.api)).some(one => one.volume === 'cat-0'))
  await admit('cat')
  const api = as('cat')
  const lists = [
    backupsAt(api),
    api.call('volume.list_deleted'),
    api.call('history.list'),
    api.call('event.list'),
  ]
  assert.equal(await Promise.all(lists), [[], [], [], []])
  assert.equal((await api.call('project.list'))[0]!.backup_bytes, {})
  const restore = {
    target,
    volume: 'cat-0',
    snapshot: null,
    name: 'cat-0',
    policy: null,
    skip_damaged: false,
  }
  await failure(api.call('backup.restore', { body: restore }), 'not_found')
})

test('after the loss of the cluster, a rebuild gives the clones equal bytes', async () => {
  assert.match(await site.run(`backup verify ${target}/bob-old`), 'ok')
  const guide = readFileSync('docs/internals/formats/backup-target.md', 'utf8')
  writeFileSync(file('extract.py'), /```python\n(.*?)```/s.exec(guide)![1]!)
  const { chain } = (await backupsAt(site.api)).find(one => one.volume === 'bob-old')!
  await tool(
    'python3',
    file('extract.py'),
    file(target),
    `bob-old/${chain}`,
    '0',
    file('bob-old.raw'),
  )
  assert.ok(readFileSync(file('bob-old.raw')).equals(contents.get('bob-old')!))

  await site.backUp('bob-0', target)
  await successor.up('--peers', '1', '--disk-size', '512MiB', '--no-volume')
  await successor.run(addTarget())
  const plan = () => successor.run(`backup restore ${target} --cluster --take-over --dry-run`)
  await until('the saved configuration', async () => !(await plan()).includes('ann-'))
  await site.killAtOnce('p1', 'p2', 'p3')
  await successor.run(`backup restore ${target} --cluster --take-over --confirm ${target}`)
  for (const name of ['bob-0', 'bob-old', 'bob-9'])
    await successor.assertContent(name, contents.get(name) ?? image)
})

test.run()
