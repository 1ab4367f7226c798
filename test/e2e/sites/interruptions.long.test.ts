// Tests that mirrors and backups get past a link that keeps breaking, and past a block that is lost.
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { exitCode } from '../../../src/common/exit-code.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { askData } from '../../helpers/cluster/data-socket.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { cellsOf, flipAt } from '../../helpers/faults/disk-corruption.ts'
import { goldenKey } from '../../helpers/fixtures/golden-backups.ts'
import { until } from '../../helpers/until.ts'

const test = suite('second site: interruptions')
const [a, b] = [new Site(), new Site()]
const MiB = 2 ** 20

before(test, async () => {
  for (const site of [a, b]) await site.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
  await a.addRemote(b)
})
test.after(async () => {
  await Promise.all([a.down(), b.down()])
})

test('a mirror that advances between cuts does not back off', async () => {
  const image = noise(1, 32 * MiB)
  await createVolume(a.api, 'sparse', image.length)
  await a.write('sparse', image, 0, image)
  // Every other block remains, so that each is a request of its own.
  const holes = Array.from({ length: image.length / 8192 }, (_, at) => at * 8192)
  await a.withExport('sparse', uri => qemuIo(uri, ...holes.map(at => `discard ${at} 4k`)))
  for (const at of holes) image.fill(0, at, at + 4096)
  const link = a.links[0]!
  link.cutEvery = 1_300_000
  await a.run('mirror create cut sparse --to far --every 1d --limit 2MiB')
  // With a backoff that doubles, twelve retries would take four minutes, and this wait would time out.
  const { last_point } = await a.untilMirror('cut', 'the first copy', one => one.last_point)
  link.cutEvery = Infinity
  assert.ok(link.cuts >= 12, `${link.cuts} cuts`)
  await b.assertContent(`sparse@${last_point!.snapshot}`, image)
})

test('the next steps lead a mirror and a backup past a lost block', async () => {
  const image = Buffer.alloc(4 * MiB)
  await createVolume(a.api, 'v', image.length)
  await a.write('v', image, 0, noise(2, MiB))
  mkdirSync(join(a.dir, 'nas'))
  await a.run(`backup target add nas file://${a.dir}/nas --no-encrypt`)
  await a.run('mirror create m v --to far --every 1d --wait')
  const [good] = await b.snapshotsOf('v')
  await a.write('v', image, 2 * MiB, Buffer.alloc(4096, 0x5e))
  await a.waitForFold()
  const { path } = (await a.api.call('disk.list'))[0]!
  flipAt(path, cellsOf(path, 0x5e))
  await a.api.call('mirror.sync', { params: { name: 'm' } })
  await a.run('backup create v --to nas')
  await until('both next steps', async () => {
    const status = await a.run('status --details')
    return /shoal mirror sync m --new-point/.test(status) && /shoal backup cancel v/.test(status)
  })
  await a.write('v', image, 2 * MiB, noise(3, 4096))
  await a.run('backup cancel v')
  await a.restore('nas', 'v', await a.backUp('v', 'nas'), 'restored')
  await a.assertContent('restored', image)
  const sent = a.sentBytes
  await a.run('mirror sync m --new-point --wait')
  assert.ok(a.sentBytes - sent < MiB / 2, `${a.sentBytes - sent} bytes were sent`)
  await b.assertContent(`v@${await a.sync('m')}`, image)
  assert.ok((await b.snapshotsOf('v')).includes(good!))
})

test('a mirrored and scheduled volume gets a new key, and its protection continues', async () => {
  const image = Buffer.alloc(4 * MiB)
  for (const site of [a, b]) await site.run(`key create --recovery-file ${site.dir}/key`)
  await a.run('volume create secret --size 4MiB --encrypt')
  await a.write('secret', image, 0, noise(4, MiB))
  await a.run('schedule add --volume secret --every 2s --keep 10s')
  mkdirSync(join(a.dir, 'vault'))
  writeFileSync(join(a.dir, 'age'), goldenKey)
  await a.run(`backup target add vault file://${a.dir}/vault --key-file ${a.dir}/age`)
  await a.run('schedule add --volume secret --to vault --every 52w --keep 104w')
  await a.run('mirror create s secret --to far --every 52w --wait')
  await a.backUp('secret', 'vault')
  const [point] = await b.snapshotsOf('secret')
  const keyOf = async () =>
    (await askData<ClusterState>(a.peer('p1').dir, 'state.get')).volumes.find(
      one => one.name === 'secret',
    )!.encryption
  const oldKey = await keyOf()
  const rekey = 'volume set secret --rekey --delete-snapshots --confirm secret --wait'
  assert.match(await a.run('volume set secret --rekey', exitCode.conflict), '--delete-snapshots')
  assert.match(await b.run(rekey, exitCode.conflict), 'switch over first')
  const kept = (await a.snapshotsOf('secret')).find(name => name.startsWith('backup'))
  await a.withExport(`secret@${kept}`, async () =>
    assert.match(await a.run(rekey, exitCode.conflict), 'attached or exported'),
  )
  assert.match(await a.run(`${rekey} --dry-run`), new RegExp(`${kept}.*copy all data again`))
  await a.run(rekey)
  assert.not.equal(await keyOf(), oldKey)
  await a.assertContent('secret', image)
  await a.write('secret', image, 2 * MiB, noise(5, 8192))
  await b.assertContent(`secret@${await a.sync('s')}`, image)
  assert.ok((await b.snapshotsOf('secret')).includes(point!))
  await a.restore('vault', 'secret', await a.backUp('secret', 'vault'), 'rekeyed')
  await a.assertContent('rekeyed', image)
  await until('the schedule', async () =>
    (await a.snapshotsOf('secret')).some(name => name.startsWith('auto')),
  )
})

test('a mirror stops when its volume is encrypted, until unencrypted copies are accepted', async () => {
  const image = Buffer.alloc(MiB)
  await a.run('volume create late --size 1MiB')
  await a.run('mirror create late late --to far --every 52w --wait')
  const points = await b.snapshotsOf('late')
  await a.run('volume set late --encrypt --delete-snapshots --confirm late --wait')
  await a.write('late', image, 0, noise(6, 8192))
  await a.run('mirror sync late')
  await a.waitFor('the refusal', ({ reasons }) =>
    reasons.some(one => one.code === 'mirror_failed' && /late is encrypted/.test(one.message)),
  )
  assert.equal(await b.snapshotsOf('late'), points)
  await a.run('mirror set late --decrypt')
  await b.assertContent(`late@${await a.sync('late')}`, image)
})

test('a change of key that is cancelled does not pass for complete', async () => {
  await a.run('volume create stale --size 1MiB --encrypt')
  await a.run('snapshot create stale@one')
  const sending = await a.api.call('transfer.send', {
    body: { volume: 'stale', from: null, to: 'one', decrypt: true },
  })
  const rekey = 'volume set stale --rekey --delete-snapshots --confirm stale --wait'
  const waiting = a.run(rekey, exitCode.conflict)
  await until('the task', () =>
    a.api.call('task.cancel', { params: { id: 'convert-stale' } }).then(() => true),
  )
  assert.match(await waiting, 'has its old key')
  await a.api
    .call('transfer.end', { params: { id: sending.id }, body: { complete: false } })
    .catch(() => null)
})

test('a group is rolled back together, and a damaged backup of one volume undoes it for all', async () => {
  await a.run('volume create table --size 4MiB --encrypt')
  await createVolume(a.api, 'log', 4 * MiB)
  const names = ['table', 'log']
  const [old, now] = [Buffer.alloc(4 * MiB), Buffer.alloc(4 * MiB)]
  for (const name of names) await a.write(name, old, 0, noise(7, 8192))
  await a.run('backup create table log --to vault --wait')
  old.copy(now)
  for (const name of names) await a.write(name, now, 4096, noise(8, 8192))
  const folder = join(a.dir, 'vault/data/log')
  const part = join(
    folder,
    readdirSync(folder, { recursive: true, encoding: 'utf8' }).find(one => one.endsWith('.age'))!,
  )
  const intact = readFileSync(part)
  writeFileSync(part, Buffer.alloc(intact.length))
  const rollback = 'backup restore vault/table --group --rollback --wait'
  assert.match(await a.run(rollback, exitCode.failed), '2 of 2 volumes were not restored')
  for (const name of names) await a.assertContent(name, now)

  writeFileSync(part, intact)
  await a.run('backup verify vault/log')
  const saved = (await a.run(rollback)).match(/\w+@before-restore\S+/g)!
  assert.is(saved.length, 2)
  for (const name of saved) await a.assertContent(name, now)
  for (const name of names) await a.assertContent(name, old)
})

test('a change of policy that waits for a merge can be cancelled, and requested again', async () => {
  await createVolume(a.api, 'moving', MiB)
  const image = Buffer.alloc(MiB)
  await a.write('moving', image, 0, noise(6, 8192))
  await a.run('snapshot create moving@one moving@two')
  await a.run('policy create other --replicas 1')
  await a.run('mirror create mv moving --to far --every 52w --wait')
  // A send keeps its snapshot from being deleted, like a job that has not stopped yet.
  const sending = await a.api.call('transfer.send', {
    body: { volume: 'moving', from: null, to: 'one' },
  })
  const move = 'volume set moving --policy other --delete-snapshots --confirm moving'
  await a.run(move)
  assert.match(
    await a.run('snapshot create moving@three', exitCode.conflict),
    'about to be changed',
  )
  await a.api.call('task.cancel', { params: { id: 'convert-moving' } })
  await a.run('snapshot create moving@three')
  await a.api
    .call('transfer.end', { params: { id: sending.id }, body: { complete: false } })
    .catch(() => null)
  await a.run(`${move} --wait`)
  assert.is((await a.api.call('volume.show', { params: { name: 'moving' } })).policy, 'other')
  await b.assertContent(`moving@${await a.sync('mv')}`, image)
})

test.run()
