// Rebuilds a lost cluster without a client and through a restart, and lets it adopt the mirror of that
// cluster.
import { mkdirSync, readdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { goldenKey } from '../../helpers/fixtures/golden-backups.ts'
import { until } from '../../helpers/until.ts'

const test = suite('the job that rebuilds a cluster')
const [old, fresh, far] = [new Site(), new Site(), new Site()]
const MiB = 2 ** 20
const nas = join(fresh.dir, 'nas')
const images = { db: Buffer.alloc(2 * MiB), archive: Buffer.alloc(MiB) }
/** The start of the ID of the lost cluster. */
let cluster = ''

const codes = async () => (await fresh.api.call('status.show')).reasons.map(one => one.code)
const rebuild = () => fresh.api.call('cluster_restore.show')
const startRebuild = () => {
  const body = { target: 'nas', cluster, first: ['db'], policy: null, skip_damaged: false }
  return fresh.api.call('cluster_restore.start', { body: { ...body, take_over: true } })
}
const scheduled = async () => (await fresh.api.call('named_schedule.list'))[0]?.only?.toSorted()

before(test, async () => {
  for (const site of [old, fresh, far])
    await site.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
  mkdirSync(nas)
  const key = join(fresh.dir, 'key')
  writeFileSync(key, goldenKey)
  for (const site of [old, fresh])
    await site.run(`backup target add nas file://${nas} --key-file ${key}`)
})
test.after(() => Promise.all([old, fresh, far].map(one => one.down())).then(() => undefined))

/** Flips a bit in a part of the backup of `archive`. A second call repairs it. */
function flipBit(): void {
  const folder = join(nas, 'data/archive')
  const files = readdirSync(folder, { recursive: true, withFileTypes: true })
  const paths = files.filter(one => one.isFile()).map(one => join(one.parentPath, one.name))
  const path = paths.find(one => readFileSync(one).length > 8_000)!
  const bytes = readFileSync(path)
  bytes[1000]! ^= 1
  writeFileSync(path, bytes)
}

test('a cluster saves a mirror and a verification that were set up after its last backup', async () => {
  for (const [name, image] of Object.entries(images)) {
    await createVolume(old.api, name, image.length)
    await old.write(name, image, 0, noise(name.length, 8192))
  }
  for (const name of Object.keys(images)) await old.backUp(name, 'nas')
  cluster = (await old.api.call('backup.list', { params: { name: 'nas' } }))[0]!.cluster_id
  const saved = async () => {
    const params = { name: 'nas', cluster }
    return JSON.parse((await old.api.call('backup_target.configuration', { params })).document)
  }
  await until('the first configuration', saved)
  await old.write('db', Buffer.from(images.db), MiB, noise(9, 4096))
  await old.api.call('export.create', { body: { volume: 'db', kind: 'nbd' } })
  await old.addRemote(far)
  await far.run('policy create copies --replicas 1')
  await old.run('mirror create shop db --to far --every 1d --remote-policy copies --wait')
  await old.run('schedule add listed --volume db --volume archive --every 1d --keep 7d')
  await old.run('backup verify nas --every 7d')
  await until('the next configuration', async () => (await saved()).backup_verification?.length)
  await old.act('kill', 'p1')
})

test('a dry run says where a mirror is newer than the backup, or may be', async () => {
  const plan = () => fresh.run('backup restore nas --cluster --take-over --dry-run')
  assert.match(await plan(), 'mirror shop at far may be newer than the backups of db')
  await fresh.addRemote(far, 'rebuilt')
  assert.match(await plan(), /mirror shop at far has data of .* newer than the backups of db/)
})

test('a volume that comes first is exported while another is not back', async () => {
  flipBit()
  await startRebuild()
  await until('the failed restore', async () => (await rebuild()).state === 'incomplete')
  assert.match((await rebuild()).problems.find(one => one.name === 'archive')!.why, 'is damaged')
  const db = await fresh.api.call('volume.show', { params: { name: 'db' } })
  assert.is(db.id, 1, 'otherwise the smaller one would come first')
  assert.ok((await fresh.api.call('export.list')).some(one => one.volume === 'db'))
  assert.ok((await codes()).includes('cluster_restore_incomplete'))
})

test('a schedule protects the volumes of its list that are back', async () => {
  assert.equal(await scheduled(), ['db'])
  assert.match(
    (await rebuild()).problems.find(one => one.name === 'listed')!.why,
    'volume archive is not back',
  )
})

test('the advice of the status names the lost cluster', async () => {
  const { reasons } = await fresh.api.call('status.show')
  const { next } = reasons.find(one => one.code === 'cluster_restore_incomplete')!
  assert.match(`${next}`, `restore nas --cluster --from-cluster ${cluster} --first db --take-over;`)
})

test('the rebuild continues after a restart, without a client', async () => {
  flipBit()
  renameSync(nas, `${nas}.away`)
  await startRebuild()
  await until('the failed attempt', async () => (await rebuild()).error !== null)
  assert.match(await fresh.run('task list'), /cluster-restore +restore +retrying/)
  await fresh.act('kill', 'p1')
  renameSync(`${nas}.away`, nas)
  await fresh.act('start', 'p1')
  await until('the end', async () => (await rebuild()).state === 'incomplete')
  await fresh.assertContent('archive', images.archive)
  assert.equal(await scheduled(), ['archive', 'db'])
  const { verifications } = await fresh.api.call('backup.status')
  assert.equal(
    verifications.map(one => one.every_ms),
    [7 * 86_400_000],
  )
})

test('the mirror is adopted, and keeps its newer data until the operator continues it', async () => {
  assert.is((await fresh.api.call('mirror.show', { params: { name: 'shop' } })).state, 'paused')
  assert.match(await fresh.run('task show cluster-restore'), 'far has newer data')
  const [newer] = await far.snapshotsOf('db')
  await fresh.run('mirror set shop --no-pause')
  await far.assertContent(`db@${await fresh.sync('shop')}`, images.db)
  assert.not((await far.read(`db@${newer}`)).equals(images.db))
  assert.not((await codes()).includes('cluster_restore_incomplete'))
  assert.not.match(await fresh.run('task list'), 'cluster-restore')
  await fresh.run('backup restore nas --cluster --take-over')
  assert.not((await codes()).includes('cluster_restore_incomplete'))
})

test('the lost cluster cannot take the mirror back when it returns', async () => {
  const points = await far.snapshotsOf('db')
  await old.act('start', 'p1')
  await old.run('mirror sync shop')
  await until('the refusal', async () => {
    const { reasons } = await old.api.call('status.show')
    return reasons.some(one => one.code === 'mirror_failed' && one.message.includes('adopted'))
  })
  assert.equal(await far.snapshotsOf('db'), points)
  await far.assertContent(`db@${await fresh.sync('shop')}`, images.db)
  await old.run('mirror delete shop --confirm shop')
  assert.is((await far.api.call('mirror.list')).length, 1)
})

test('the adopted mirror switches over, and sends back to the new cluster', async () => {
  await far.addRemote(fresh)
  await fresh.api.call('export.delete_of_volume', { params: { name: 'db' } })
  await fresh.run('mirror demote shop')
  await far.run('mirror promote shop')
  await far.write('db', images.db, 4096, noise(5, 4096))
  await fresh.assertContent(`db@${await far.sync('shop')}`, images.db)
})

test('a new mirror of the same volume leads to the cluster that has returned', async () => {
  await far.run('mirror delete shop --confirm shop')
  await far.run('remote remove far')
  await old.run('volume rename db stale --force')
  await far.addRemote(old)
  await far.run('mirror create back db --to far --every 1d')
  assert.is((await far.api.call('mirror.show', { params: { name: 'back' } })).remote, 'far')
  await old.assertContent(`db@${await far.sync('back')}`, images.db)
})

test.run()
