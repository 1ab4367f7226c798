// Imports images and replaces a disk by tasks on one real peer, as a panel and as a customer would.
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { createReadStream, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { exitCode } from '../../../src/common/exit-code.ts'
import { before } from '../../helpers/before.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { Site } from '../../helpers/cluster/site.ts'
import { failure } from '../../helpers/fixtures/api-fixture.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { imageOf, importedDisk, outcomeOf, volumesLike } from '../../helpers/scenarios/tasks.ts'
import { until } from '../../helpers/until.ts'

const test = suite('imports by a task')
const site = new Site()
const privateDir = mkdtempSync(join(tmpdir(), 'shoal-'))
const defaults = { policy: null, block_size: 512 } as const
let customer: { url: string; token: string; ca: string }

before(test, async () => {
  // The reader's user may not search this directory, as with libpam-tmpdir.
  process.env.TMPDIR = privateDir
  await site.up('--peers', '1')
  await site.api.call('project.create', { body: { name: 'shop', prefix: 'shop-' } } as never)
  const body = { name: 'shop', role: 'operator', project: 'shop' }
  const { token } = await site.api.call('token.create', { body } as never)
  await until('the remote API', async () => (await site.api.call('remote.show')).urls.length > 0)
  customer = { url: site.peer('p1').url, token, ca: (await site.api.call('remote.show')).ca! }
})
test.after(async () => {
  await site.down()
  rmSync(privateDir, { recursive: true })
})

test('a download runs without privileges, shows no secret, and can be cancelled', async () => {
  const server = createServer((_, response) => void response.write(Buffer.alloc(4096, 1)))
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/a.img?sig=hidden`
  const body = { volume: 'slow', url, ...defaults }
  const requested = once(server, 'request')
  const { task } = await site.api.call('import.download', { body })
  const [, response] = await requested
  const reader = execFileSync('pgrep', ['-P', `${site.peer('p1').pid}`, '-f', 'reader-main'])
  const users = execFileSync('ps', ['-o', 'uid=', '-s', `${reader}`.trim()], { encoding: 'utf8' })
  assert.match(users, /^(\s*[1-9]\d*\n){2}$/)
  await failure(site.api.call('import.download', { body }), 'busy')
  const shown = [await site.api.call('task.list'), await site.api.call('history.list')]
  assert.not.match(JSON.stringify(shown), 'hidden')
  const closed = once(response, 'close')
  assert.match(await site.run('task cancel import-slow'), `cancelled ${task}`)
  await closed
  server.close()
  assert.is((await outcomeOf(site.api, task)).state, 'cancelled')
  assert.match(await site.run('task show import-slow', exitCode.notFound), `task show ${task}`)
})

test('the name of a task that has ended finds its outcome, but only for a wait', async () => {
  await site.run('volume create checked --size 1MiB')
  await site.run('volume scrub checked --wait')
  const show = 'task show scrub-volume-checked'
  for (let count = 0; count < 2; count++)
    assert.match(await site.run(`${show} --wait`), 'the scrub of checked has succeeded')
  assert.match(await site.run(show, exitCode.notFound), 'no task scrub-volume-checked is running')
  assert.match(await site.run('task show import-slow --wait', exitCode.conflict), 'was cancelled')
  await site.run('volume delete checked --purge --confirm checked')
})

test('an error names the source of an image, and no temporary file', async () => {
  const page = gzipSync('<html>Please sign in.</html>')
  const server = createServer((_, response) => void response.end(page))
  await once(server.listen(0, '127.0.0.1').unref(), 'listening')
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/a.img.gz`
  const { task } = await site.api.call('import.download', {
    body: { volume: 'page', url, ...defaults },
  })
  const refusal = 'is truncated, or is no disk image'
  assert.is((await outcomeOf(site.api, task)).error!.message, `the image in ${url} ${refusal}`)
  const path = join(site.dir, 'page.gz')
  writeFileSync(path, page)
  assert.match(
    await site.run(`volume import page ${path}`, exitCode.usage),
    `in ${path} ${refusal}`,
  )
})

test('an upload with the default type of curl is told the right one', async () => {
  const socket = site.peer('p1').server.replace('unix:', '')
  const line = ['-s', '--unix-socket', socket, '-d', 'x', 'localhost/v1/imports/upload?volume=a']
  assert.match(execFileSync('curl', line, { encoding: 'utf8' }), 'application/octet-stream')
})

test('a customer uploads an image with the command, and may not make a peer fetch one', async () => {
  await imageOf(site)
  const ca = join(site.dir, 'customer-ca.pem')
  writeFileSync(ca, customer.ca)
  const env = { SHOAL_SERVER: customer.url, SHOAL_TOKEN: customer.token, SHOAL_CA_FILE: ca }
  const line = ['volume', 'import', 'shop-os', join(site.dir, 'image.qcow2'), '--snapshot', 'base']
  const { stdout, stderr } = await runShoal(line, { env })
  assert.match(stdout + stderr, 'from a qcow2 image, equal to the source')
  await site.assertContent('shop-os@base', importedDisk)
  const body = { volume: 'shop-b', url: 'http://127.0.0.1:1/a.img', ...defaults }
  await failure(new ApiClient(customer).call('import.download', { body }), 'denied')
})

test('an upload is refused before it is read, and one that breaks starts nothing', async () => {
  const api = new ApiClient(customer)
  async function* endless() {
    for (;;) yield Buffer.alloc(2 ** 20)
  }
  async function* broken() {
    yield importedDisk
    throw new Error('the file is gone')
  }
  await failure(api.call('import.upload', { query: { volume: 'bank' }, file: endless() }), 'denied')
  await failure(
    api.call('import.upload', { query: { volume: 'shop-os' }, file: endless() }),
    'exists',
  )
  const upload = api.call('import.upload', { query: { volume: 'shop-cut' }, file: broken() })
  assert.is(await upload.catch(thrown => thrown.message), 'the file is gone')
  assert.equal([await api.call('task.list'), await volumesLike(site, 'shop-cut')], [[], []])
})

test('an uploaded image that names a file of the peer fails, and leaves nothing', async () => {
  const path = join(site.dir, 'overlay.qcow2')
  await tool(
    'qemu-img',
    'create',
    '-f',
    'qcow2',
    '-b',
    join(site.dir, 'image.raw'),
    '-F',
    'raw',
    path,
  )
  const api = new ApiClient(customer)
  const file = createReadStream(path)
  const { task } = await api.call('import.upload', { query: { volume: 'shop-evil' }, file })
  const { state, error } = await outcomeOf(api, task)
  assert.equal([state, await volumesLike(site, 'shop-evil')], ['failed', []])
  assert.match(error!.message, /^upload-image refers to the file/)
})

test('a much smaller drive replaces a disk only after a confirmation', async () => {
  const { size } = await site.api.call('disk.show', { params: { id: 1 } })
  const plan = (size: number) => {
    const body = { path: join(site.dir, 'new.disk'), size, dry_run: true }
    return site.api.call('disk.replace', { params: { id: 1 }, body })
  }
  const { effects, confirmation } = await plan(size / 2)
  assert.match(effects.join(), /shrink the pool, because the new drive has only \S+ instead of/)
  assert.equal([confirmation, (await plan(size)).confirmation], ['1', null])
})

test('the replacement of a disk shows that the rebalance is paused', async () => {
  await site.api.call('task.pause', { params: { id: 'rebalance' } })
  const body = {
    path: join(site.dir, 'new.disk'),
    size: 64 * 2 ** 20,
    dry_run: false,
    confirm: '1',
  }
  const { task } = await site.api.call('disk.replace', { params: { id: 1 }, body })
  const show = () => site.api.call('task.show', { params: { id: task! } })
  await until('the drain', async () => (await show()).message!.includes('moving the replicas'))
  const { state, message } = await show()
  assert.is(state, 'paused')
  assert.match(message!, 'shoal task resume rebalance')
})

test.run()
