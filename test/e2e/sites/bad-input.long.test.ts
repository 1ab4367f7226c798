// Gives mirrors, backups and imports wrong credentials, taken names, changed sources, damaged objects and a
// full destination, in two real clusters. The first has two peers, of which only p1 is a voter.
import { mkdirSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { ApiClient } from '../../../src/api/client.ts'
import { exitCode } from '../../../src/common/exit-code.ts'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { sleep } from '../../helpers/sleep.ts'
import { until } from '../../helpers/until.ts'

const test = suite('second site: bad input')
const [a, b] = [new Site(), new Site()]
const MiB = 2 ** 20
const directory = join(a.dir, 'backups')
let image = Buffer.alloc(8 * MiB)
let token = ''

const filesIn = (path: string) =>
  readdirSync(path, { recursive: true, withFileTypes: true })
    .filter(one => one.isFile())
    .map(one => join(one.parentPath, one.name))
    .sort()
const hasCode = (site: Site, code: string) =>
  site.waitFor(code, status => status.reasons.some(one => one.code === code))

before(test, async () => {
  await a.up('--peers', '2', '--disk-size', '512MiB', '--no-volume')
  await b.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
  a.entry = 'p2'
  token = await a.addRemote(b)
  await createVolume(a.api, 'db', image.length)
  await a.write('db', image, 0, noise(1, 4 * MiB))
  mkdirSync(directory)
})
test.after(async () => {
  await Promise.all([a.down(), b.down()])
})

test('a wrong token, certificate or address is refused, and the token is stored nowhere', async () => {
  const [good, bad] = [join(a.dir, 'good'), join(a.dir, 'bad')]
  writeFileSync(good, token)
  writeFileSync(bad, 'shoal_wrong')
  const { url, ca_file } = b.peer('p1')
  const add = (at: string, file: string, ca: string) =>
    `remote add far --replace --url ${at} --remote-token-file ${file} --remote-ca-file ${ca}`
  assert.match(
    await a.run(add(url, bad, ca_file), exitCode.conflict),
    /token is not valid.*next:.*token create/s,
  )
  assert.match(
    await a.run(add(url, good, a.peer('p1').ca_file), exitCode.conflict),
    'is not trusted',
  )
  assert.match(
    await a.run(add('https://127.0.0.1:1', good, ca_file), exitCode.unreachable),
    'cannot be reached',
  )
  // The CLI checks addresses itself, so only another client can send these.
  for (const invalid of ['https://[0]:1', 'https://host:99999']) {
    const body = { name: 'far', urls: [url, invalid], token, ca: null, replace: true }
    assert.is(await a.api.call('remote.add', { body }).catch(error => error.code), 'usage')
  }
  assert.not.match(await a.run('history'), token)
  for (const file of filesIn(a.peer('p1').dir).filter(path => !path.includes('/disks/')))
    assert.not(readFileSync(file).includes(token), file)
})

test('a name that is taken at the destination creates nothing', async () => {
  await createVolume(b.api, 'db', MiB)
  assert.match(
    await a.run('mirror create m db --to far', exitCode.conflict),
    'at remote far: volume db already exists',
  )
  for (const site of [a, b]) assert.equal(await site.api.call('mirror.list'), [])
  await b.run('volume rename db other')
  await a.run('mirror create m db --to far --every 1d --wait')
})

test('the token of a mirror can neither read nor destroy', async () => {
  const { url, ca_file } = b.peer('p1')
  const intruder = new ApiClient({ url, token, ca: readFileSync(ca_file, 'utf8') })
  const key = '0'.repeat(32)
  const attempts = await Promise.allSettled([
    intruder.call('volume.list'),
    intruder.call('mirror.delete', { params: { name: 'm' } }),
    intruder.call('mirror.set', {
      params: { name: 'm' },
      body: { keep: [{ period_ms: 1000, count: 1 }] },
    }),
    intruder.call('transfer.send', { body: { volume: 'other', from: null, to: 'x' } }),
    intruder.call('replica.open', { body: { key, revision: 0, index: 0 } }),
  ])
  assert.equal(
    attempts.map(one => one.status === 'rejected' && one.reason.code),
    ['denied', 'denied', 'denied', 'denied', 'not_found'],
  )
})

test('the quota of a mirror token counts the recovery points', async () => {
  for (const seed of [5, 6]) {
    await a.write('db', image, 0, noise(seed, 4 * MiB))
    await a.sync('m')
  }
  // The volume has 8 MiB, and each of its three points has 4 MiB.
  await b.run('token create small --role mirror --prefix db --quota 10MiB')
  const points = await b.snapshotsOf('db')
  assert.match(await a.run('mirror sync m --wait', exitCode.failed), /quota of token small.*12MiB/s)
  assert.equal(await b.snapshotsOf('db'), points)
  for (const point of points.slice(0, -1))
    await b.run(`snapshot delete db@${point} --confirm db@${point}`)
  await a.untilMirror('m', 'the refused point', one => !one.sync_pending && !one.error)
  await b.assertContent(`db@${(await b.snapshotsOf('db')).at(-1)}`, image)
  await b.api.call('token.revoke', { params: { name: 'small' } })
})

test('a transfer stops when it exceeds the quota, and continues without that', async () => {
  await a.run('volume create large --size 64MiB')
  const content = noise(7, 64 * MiB)
  await a.write('large', Buffer.alloc(64 * MiB), 0, content)
  await a.run('mirror create slow large --to far --every 1d --limit 1MiB')
  await until(
    'the transfer',
    async () => (await b.api.call('volume.show', { params: { name: 'large' } })).used! > 0,
  )
  await b.run('token create small --role mirror --prefix large --quota 1MiB')
  await a.untilMirror('slow', 'the refusal', one =>
    /quota of token small/.test(JSON.stringify(one.error)),
  )
  assert.equal(await b.snapshotsOf('large'), [])
  await b.api.call('token.revoke', { params: { name: 'small' } })
  await a.run('mirror set slow --limit none')
  await a.untilMirror('slow', 'the first point', one => one.state === 'ok')
  await b.assertContent(`large@${(await b.snapshotsOf('large'))[0]}`, content)
  for (const site of [a, b]) await site.api.call('mirror.delete', { params: { name: 'slow' } })
})

test('the base and the source cannot be deleted, and a resize arrives', async () => {
  const base = await a.sync('m')
  assert.match(
    await a.run(`snapshot delete db@${base} --confirm db@${base}`, exitCode.conflict),
    'reserved by mirror m',
  )
  assert.match(
    await a.run('volume delete db --confirm db', exitCode.conflict),
    'reserved by mirror m',
  )
  await a.run('volume resize db 12MiB')
  const old = image
  image = Buffer.concat([image, Buffer.alloc(4 * MiB)])
  await a.write('db', image, 10 * MiB, noise(2, 8192))
  await b.assertContent(`db@${await a.sync('m')}`, image)
  await b.assertContent(`db@${base}`, old)
})

test('after a rollback to before the base, a full copy replaces what the destination had', async () => {
  await a.run('snapshot create db@early')
  await a.write('db', Buffer.from(image), 6 * MiB, noise(3, 8192))
  await a.sync('m')
  await until('the release of the older base', async () => (await a.snapshotsOf('db')).length === 2)
  await a.run('snapshot rollback db@early --confirm db')
  await b.assertContent(`db@${await a.sync('m')}`, image)
})

test('a paused destination refuses points, and its own retention deletes them', async () => {
  await b.run('mirror set m --pause')
  assert.match(await a.run('mirror sync m --wait', exitCode.conflict), 'paused at cluster')
  assert.match(
    (await await a.api.text('/metrics')) + (await a.api.onPeer('p1').text('/metrics')),
    /shoal_mirror_failing\{mirror="m".*\} 1/,
  )
  await b.run('mirror set m --no-pause')
  await b.run('mirror set m --every 1s --keep 1s')
  await b.run('schedule release db --confirm db')
  await a.sync('m')
  const older = await a.sync('m')
  // The first point of the latest period is kept, so the newer one must begin another period.
  await sleep(1_000)
  const newer = await a.sync('m')
  await until('the expiry', async () => !(await b.snapshotsOf('db')).includes(older))
  assert.is((await b.snapshotsOf('db')).at(-1), newer)
  await b.run('mirror set m --every 1d')
})

test('a backup refuses a directory that is not mounted, and continues when it is', async () => {
  assert.match(
    await a.run(`backup target add nas file://${directory}/none --no-encrypt`, exitCode.failed),
    'check that the directory exists',
  )
  await a.run(`backup target add nas file://${directory} --no-encrypt`)
  renameSync(directory, `${directory}.away`)
  assert.match(
    await a.run('backup create db --to nas --wait', exitCode.unreachable),
    'mount its directory',
  )
  await hasCode(a, 'backup_failed')
  const again = `backup target add nas file://${directory} --no-encrypt --replace`
  assert.match(await a.run(again, exitCode.failed), 'check that the directory exists')
  mkdirSync(directory)
  assert.match(await a.run(again, exitCode.unreachable), 'probably not mounted')
  assert.equal(readdirSync(directory), [])
  renameSync(`${directory}.away`, directory)
  await a.run('backup create db --to nas --limit 512KiB')
  await until(
    'the backup',
    async () => (await a.api.call('backup.status')).backups[0]?.state === 'idle',
  )
  await a.run('backup create db --to nas --full --limit 512KiB --wait')
})

test('a damaged backup is reported, restored as far as it goes, and not built on', async () => {
  const newest = (await a.api.call('backup.list', { params: { name: 'nas' } })).at(-1)!
  const part = filesIn(join(directory, 'data/db', newest.chain))[1]!
  const bytes = readFileSync(part)
  bytes[1000]! ^= 1
  writeFileSync(part, bytes)
  assert.match(
    await a.run('backup verify nas/db', exitCode.wouldLose),
    'damaged: 1MiB at byte 1048576',
  )
  assert.match(
    await a.run('backup restore nas/db bad --wait', exitCode.wouldLose),
    'fails its checks',
  )
  await a.run('volume show bad', exitCode.notFound)
  assert.match(
    await a.run('backup restore nas/db bad --skip-damaged --wait', exitCode.wouldLose),
    'without 1MiB at byte 1048576',
  )
  await a.assertContent('bad', Buffer.from(image).fill(0, MiB, 2 * MiB))
  await hasCode(a, 'restore_incomplete')
  await a.run('backup cancel bad')
  await a.backUp('db', 'nas')
  assert.is((await a.api.call('backup.list', { params: { name: 'nas' } })).at(-1)!.sequence, 0)
})

test('a missing object starts a new chain, and damaged backups can be listed and deleted', async () => {
  const list = () => a.api.call('backup.list', { params: { name: 'nas' } })
  await a.backUp('db', 'nas')
  const { chain, sequence, name } = (await list()).at(-1)!
  assert.is(sequence, 1)
  rmSync(filesIn(join(directory, 'data/db', chain))[0]!)
  assert.match(await a.run(`backup restore ${name} gap`, exitCode.wouldLose), 'lacks the objects')
  await a.backUp('db', 'nas')
  writeFileSync(filesIn(join(directory, 'manifests/db', chain))[0]!, 'garbage')
  assert.equal(
    (await list()).slice(-3).map(one => one.state),
    ['damaged', 'damaged', 'ok'],
  )
  await a.run('backup restore nas/db good --wait')
  await a.assertContent('good', image)
  await a.run('backup delete nas/db --confirm db')
  const left = filesIn(directory).filter(path => !path.startsWith(join(directory, 'config/')))
  assert.equal(left, [join(directory, 'shoal-target.json')])
})

test('objects that disappear during a backup are uploaded again before it is listed', async () => {
  await a.run('backup create db --to nas --limit 512KiB')
  const parts = () => filesIn(directory).filter(path => path.endsWith('.zst'))
  await until('the first part', () => parts().length > 0)
  rmSync(parts()[0]!)
  await until(
    'the backup',
    async () => (await a.api.call('backup.status')).backups[0]?.state === 'idle',
  )
  await a.run('backup verify nas/db')
})

test('the backups of a deleted volume stay, and its schedule rests', async () => {
  await a.run('schedule add --volume good --to nas --every 1d --keep 7d')
  await a.backUp('good', 'nas')
  assert.match(
    await a.run('backup target remove nas', exitCode.conflict),
    'used by schedule nas/good',
  )
  await a.run('volume delete good --confirm good')
  assert.match(await a.run('backup status'), /good.*suspended/)
  assert.match(await a.run('backup create good --to nas', exitCode.notFound), 'next:')
  await a.run('volume purge good --confirm good')
  await a.run('backup restore nas/good good --wait')
  await a.assertContent('good', image)
  await a.run('backup target remove nas')
})

test('an import reads VMDK and raw images, and refuses one that names other files', async () => {
  const [raw, vmdk, overlay] = ['raw', 'vmdk', 'qcow2'].map(suffix =>
    join(a.dir, `image.${suffix}`),
  ) as [string, string, string]
  const odd = noise(4, MiB + 512)
  writeFileSync(raw, odd)
  await tool('qemu-img', 'convert', '-O', 'vmdk', '-o', 'subformat=streamOptimized', raw, vmdk)
  await tool('qemu-img', 'create', '-f', 'qcow2', '-b', raw, '-F', 'raw', overlay)
  assert.match(await a.run(`volume import i0 ${overlay}`, exitCode.conflict), 'refers to the file')
  assert.match(await a.run(`volume import i0 ${raw}.none`, exitCode.usage), 'cannot read the image')
  for (const [at, source] of [
    `${raw} --format raw`,
    vmdk,
    `${overlay} --follow-references`,
  ].entries()) {
    await a.run(`volume import i${at} ${source}`)
    await a.assertContent(`i${at}`, odd)
    assert.equal(await a.snapshotsOf(`i${at}`), [])
  }
})

test('a full destination is reported, shows no partial point, and keeps the older ones', async () => {
  const point = await a.sync('m')
  await a.run('volume resize db 300MiB')
  await a.withExport('db', uri => tool('qemu-io', '-f', 'raw', '-c', 'write -P 7 16M 260M', uri))
  assert.match(await a.run('mirror sync m --wait', exitCode.failed), 'no space')
  assert.is((await b.snapshotsOf('db')).at(-1), point)
  await b.run('mirror promote m --force --confirm m')
  assert.ok((await b.read('db')).equals(Buffer.concat([image], 300 * MiB)))
})

test.run()
