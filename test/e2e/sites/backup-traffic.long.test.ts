// Counts what backups, restores, rollbacks and verifications send to a real MinIO, and what a deletion frees.
import { createHash } from 'node:crypto'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { exitCode } from '../../../src/common/exit-code.ts'
import { manifestKey, noteKey } from '../../../src/services/protection/backups/format/layout.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { BucketSite } from '../../helpers/cluster/bucket-site.ts'
import { propose } from '../../helpers/cluster/data-socket.ts'
import { noise } from '../../helpers/cluster/site.ts'
import { cellsOf, flipAt } from '../../helpers/faults/disk-corruption.ts'
import type { Traffic } from '../../helpers/object-stores/counting-proxy.ts'
import { until } from '../../helpers/until.ts'

const test = suite('backup traffic')
const site = new BucketSite()
const { store, proxy } = site
const [KiB, MiB] = [2 ** 10, 2 ** 20]

const list = (target: string, volume: string) =>
  site.api.call('backup.list', { params: { name: target }, query: { volume } })
const codes = async () => (await site.api.call('status.show')).reasons.map(one => one.code)
const partsIn = ({ requests }: Traffic) => requests.filter(one => /^GET .*\.zst/.test(one))

/** Returns the requests of a backup, without those that save the configuration, which follow at any time. */
async function requestsOfBackup(volume: string, target: string): Promise<number> {
  const { requests } = await proxy.count(() => site.backUp(volume, target))
  return requests.filter(one => one.includes(volume)).length
}

async function addVersionedTarget(name: string): Promise<void> {
  await store.createBucket(name)
  const enabled = '<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>'
  await store.curl(`${name}?versioning=`, '-f', '-X', 'PUT', '-d', enabled)
  await site.addTarget(name)
}

/** Takes full backups under a schedule that keeps one, until the first has expired. Returns its chain. */
async function expireFirst(volume: string, target: string): Promise<string> {
  await createVolume(site.api, volume, MiB)
  await site.write(volume, Buffer.alloc(MiB), 0, noise(1, 64 * KiB))
  await site.backUpAsScheduled([volume], target)
  const { chain } = (await list(target, volume))[0]!
  const rules = '--every 1s --keep 1s --keep-min 1 --full-every 1s'
  await site.run(`schedule add --volume ${volume} --to ${target} ${rules} --confirm ${volume}`)
  await until('the expiry', async () =>
    (await site.api.call('event.list')).some(
      one => one.code === 'backups_expired' && one.message.includes(`${volume} in ${target}`),
    ),
  )
  await site.run(`schedule remove ${target}/${volume}`)
  return chain
}

before(test, async () => {
  await site.start()
  await store.createBucket('plain')
  await site.addTarget('plain')
})
test.after.each(() => {
  proxy.admits = () => true
})
test.after(() => site.stop())

test('a restore does not fetch the parts that later backups overwrite', async () => {
  const image = Buffer.alloc(16 * MiB)
  await createVolume(site.api, 'churn', image.length)
  let newest = ''
  for (const [seed, bytes] of [16 * MiB, 16 * MiB, 8 * MiB].entries()) {
    await site.write('churn', image, 0, noise(seed, bytes))
    newest = await site.backUp('churn', 'plain')
  }
  assert.is((await list('plain', 'churn')).at(-1)!.sequence, 2)
  const traffic = await proxy.count(() => site.restore('plain', 'churn', newest, 'churned'))
  await site.assertContent('churned', image)
  assert.ok(traffic.downloadedBytes < 17 * MiB, `${traffic.downloadedBytes} bytes`)
})

test('several parts of one volume are uploaded at once', async () => {
  const image = Buffer.alloc(40 * MiB)
  await createVolume(site.api, 'wide', image.length)
  await site.write('wide', image, 0, Buffer.alloc(image.length, 1))
  // No upload of a part ends before a second has begun.
  const second = Promise.withResolvers<boolean>()
  let uploads = 0
  proxy.admits = request => {
    if (!/^PUT .*\.zst/.test(request)) return true
    if (++uploads === 2) second.resolve(true)
    return second.promise
  }
  await site.restore('plain', 'wide', await site.backUp('wide', 'plain'), 'widened')
  await site.assertContent('widened', image)
})

test('a rollback fetches only what differs, and the next backup is small', async () => {
  const image = Buffer.alloc(32 * MiB)
  await createVolume(site.api, 'live', image.length)
  await site.write('live', image, 0, noise(1, 24 * MiB))
  const first = { snapshot: await site.backUp('live', 'plain'), image: Buffer.from(image) }
  await site.write('live', image, 9 * MiB, noise(2, 4 * KiB))
  await site.write('live', image, 30 * MiB, noise(3, 4 * KiB))
  const second = { snapshot: await site.backUp('live', 'plain'), image: Buffer.from(image) }

  await site.withExport('live', uri => qemuIo(uri, 'write -z -u 1M 4k', 'write -P 7 31M 4k'))
  let traffic = await proxy.count(() => site.rollBack('plain', 'live', second.snapshot))
  await site.assertContent('live', second.image)
  assert.is(partsIn(traffic).length, 1)
  await site.backUp('live', 'plain')
  assert.ok((await list('plain', 'live')).at(-1)!.stored! < 16 * KiB)

  // The volume has only the snapshot of a later backup now.
  traffic = await proxy.count(() => site.rollBack('plain', 'live', first.snapshot))
  await site.assertContent('live', first.image)
  assert.is(partsIn(traffic).length, 2)
})

test('a rollback restores a block that is corrupt although it has not been changed', async () => {
  const image = Buffer.alloc(MiB)
  await createVolume(site.api, 'decayed', image.length)
  await site.write('decayed', image, 0, Buffer.alloc(64 * KiB, 0x5a))
  const snapshot = await site.backUp('decayed', 'plain')
  const disk = join(site.peer('p1').dir, 'disks/disk1')
  await until('the fold', () => cellsOf(disk, 0x5a).length > 0)
  flipAt(disk, cellsOf(disk, 0x5a).slice(0, 1))
  const traffic = await proxy.count(() => site.rollBack('plain', 'decayed', snapshot))
  assert.is(partsIn(traffic).length, 1)
  await site.assertContent('decayed', image)
})

test('a rollback trusts no snapshot that precedes an accepted loss of data', async () => {
  const snapshot = await site.backUp('live', 'plain')
  const image = await site.read('live')
  const rollBack = () => proxy.count(() => site.rollBack('plain', 'live', snapshot))
  assert.is(partsIn(await rollBack()).length, 0)
  const body = `${(await list('plain', 'live'))[0]!.snapshot_id}`
  const writes = [{ key: 'accepted-loss/newest-snapshot', expected: 0, volume: null, body }]
  assert.is(await propose(site.peer('p1').dir, { type: 'write_documents', writes }), 'applied')
  assert.ok((await rollBack()).downloadedBytes > 24 * MiB)
  await site.assertContent('live', image)
})

test('a range that a backup lists, but does not have, is restored from the backup before', async () => {
  const directory = join(site.dir, 'nas')
  mkdirSync(directory)
  await site.run(`backup target add nas file://${directory} --no-encrypt`)
  const image = Buffer.alloc(MiB)
  await createVolume(site.api, 'listed', image.length)
  await site.write('listed', image, 0, noise(1, MiB))
  await site.backUp('listed', 'nas')
  await site.write('listed', image, 0, noise(2, 4 * KiB))
  await site.backUp('listed', 'nas')
  const last = (await list('nas', 'listed'))[1]!
  const changes = JSON.stringify({ exact: true, ranges: [[0, MiB]] })
  writeFileSync(join(directory, noteKey(last, `${last.identity}.changes.json`)), changes)
  const path = join(directory, manifestKey(last))
  const changes_sha256 = createHash('sha256').update(changes).digest('hex')
  writeFileSync(path, JSON.stringify({ ...JSON.parse(readFileSync(path, 'utf8')), changes_sha256 }))
  await site.restore('nas', 'listed', last.snapshot, 'relisted')
  await site.assertContent('relisted', image)
})

test('the 60th backup makes as many requests as the second', async () => {
  await createVolume(site.api, 'sixty', MiB)
  await site.write('sixty', Buffer.alloc(MiB), 0, noise(1, MiB))
  const counts = []
  for (let count = 0; count < 60; count++) counts.push(await requestsOfBackup('sixty', 'plain'))
  assert.is((await list('plain', 'sixty')).at(-1)!.sequence, 59)
  console.log(`requests of the second and the 60th backup: ${counts[1]} and ${counts[59]}`)
  assert.ok(counts[59]! <= 1.2 * counts[1]!)
})

test('a verification makes a few requests for each backup, and downloads every manifest', async () => {
  for (const round of ['first', 'second']) {
    const { requests } = await proxy.count(() => site.run('backup verify plain/sixty'))
    console.log(`requests of the ${round} verification of 60 backups: ${requests.length}`)
    assert.ok(requests.length <= 7 * 60)
    assert.is(new Set(requests.filter(one => /^GET .*\/manifests\/.*json/.test(one))).size, 60)
  }
})

test('a manifest that has been replaced is not taken from memory', async () => {
  const key = `plain/shoal/${manifestKey((await list('plain', 'sixty'))[30]!)}.age`
  const { length } = await store
    .curl(key, '-f', '-o', join(site.dir, 'manifest'))
    .then(() => readFileSync(join(site.dir, 'manifest')))
  await store.curl(
    key,
    '-f',
    '-X',
    'PUT',
    '-H',
    'content-type: text/plain',
    '-d',
    'x'.repeat(length),
  )
  await site.backUp('sixty', 'plain')
  assert.is((await list('plain', 'sixty')).at(-1)!.sequence, 0)
  assert.match(await site.run('backup verify plain/sixty', exitCode.wouldLose), '30 of 61 backups')
})

test('retention leaves no version and no delete marker in a bucket with versions', async () => {
  await addVersionedTarget('versions')
  const chain = await expireFirst('brief', 'versions')
  const left = (await store.versions('versions')).filter(one => one.key.includes(chain))
  assert.equal(
    left.filter(one => !one.key.includes('.deleted')),
    [],
  )
  assert.not((await codes()).includes('backup_versions_kept'))
})

test('the status says why retention frees nothing, until the versions can be deleted', async () => {
  await addVersionedTarget('guarded')
  proxy.admits = request => !/^DELETE .*versionId/.test(request)
  const chain = await expireFirst('kept', 'guarded')
  assert.not((await list('guarded', 'kept')).some(one => one.chain === chain))
  const { reasons } = await site.api.call('status.show')
  const notice = reasons.find(one => one.code === 'backup_versions_kept')
  assert.match(notice?.message ?? '', /no space in guarded.*s3:DeleteObjectVersion/)
  proxy.admits = () => true
  await expireFirst('freed', 'guarded')
  assert.not((await codes()).includes('backup_versions_kept'))
})

test.run()
