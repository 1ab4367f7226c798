// Rebuilds a lost cluster in a new one from its target, and rolls a group back while one member is damaged.
import { mkdirSync, readdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { exitCode } from '../../../src/common/exit-code.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { upkeeps } from '../../../src/state/documents/backup-records.ts'
import { before } from '../../helpers/before.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { askData } from '../../helpers/cluster/data-socket.ts'
import { noise, Site } from '../../helpers/cluster/site.ts'
import { goldenKey } from '../../helpers/fixtures/golden-backups.ts'
import { until } from '../../helpers/until.ts'

const test = suite('cluster restore')
const [old, fresh] = [new Site(), new Site()]
const MiB = 2 ** 20
const nas = join(fresh.dir, 'nas')
const images = { data: Buffer.alloc(MiB), wal: Buffer.alloc(MiB), solo: Buffer.alloc(MiB) }

const list = (site: Site) => site.api.call('backup.list', { params: { name: 'nas' } })
const namesIn = async (site: Site) =>
  (await site.api.call('volume.list')).map(one => one.name).sort()
const restores = async () => (await fresh.api.call('backup.status')).restores

before(test, async () => {
  for (const site of [old, fresh])
    await site.up('--peers', '1', '--disk-size', '256MiB', '--no-volume')
  mkdirSync(nas)
  const key = join(fresh.dir, 'key')
  writeFileSync(key, goldenKey)
  for (const site of [old, fresh])
    await site.run(`backup target add nas file://${nas} --key-file ${key}`)
})
test.after(() => Promise.all([old.down(), fresh.down()]).then(() => undefined))

/** Flips a bit in the first part of a backup. A second call repairs it. */
function flipBit({ volume, chain, sequence, identity }: Awaited<ReturnType<typeof list>>[number]) {
  const folder = join(nas, 'data', volume, chain, `00000${sequence}.${identity}`)
  const path = join(folder, readdirSync(folder)[0]!)
  const bytes = readFileSync(path)
  bytes[1000]! ^= 1
  writeFileSync(path, bytes)
}

test('a cluster saves its configuration after its backups', async () => {
  await old.run('policy create single --replicas 1')
  for (const name of ['data', 'wal', 'early', 'deleted', 'scratch'])
    await createVolume(old.api, name, MiB)
  for (const [at, name] of ['data', 'wal', 'early'].entries())
    await old.write(name, Object.values(images)[at]!, 0, noise(at, 8192))
  for (const name of ['early', 'deleted']) await old.backUp(name, 'nas')
  await old.api.call('volume.delete', { params: { name: 'deleted' } })
  await old.api.call('volume.rename', { params: { name: 'early' }, body: { name: 'solo' } })
  await old.run('policy set default --rename main')
  await old.run('volume label solo tier=gold csi.name=claim')
  for (const volume of ['data', 'scratch'])
    await old.api.call('export.create', { body: { volume, kind: 'nbd' } })
  await old.run('schedule add --volume solo --every 1d --keep 7d')
  await old.run(
    'schedule add shop --volume data --volume wal --group --to nas --every 52w --keep 104w',
  )
  await until('the configuration', async () => {
    const state = await askData<ClusterState>(old.peer('p1').dir, 'state.get')
    const times = state.sites.backups.map(job => job.base?.started_ms ?? Infinity)
    return (
      (await list(old)).length === 4 && upkeeps.get(state, 'nas')?.saved_ms === Math.max(...times)
    )
  })
  await old.down()
})

test('a dry run shows the volumes with their ages, and changes nothing', async () => {
  const plan = await fresh.run('backup restore nas --cluster --take-over --dry-run')
  assert.match(plan, /\nsolo +nas\/early@\S+ +\d\w+ +1MiB +planned/)
  assert.match(plan, /\nscratch .* no backup/)
  assert.match(plan, /\nschedule +shop +planned/)
  assert.not.match(plan, /\ndeleted /)
  assert.match(plan, /deleted volumes are not restored: nas\/deleted@\S+\n/)
  assert.equal([await namesIn(fresh), await fresh.api.call('named_schedule.list')], [[], []])
})

test('no schedule starts before its volumes are back, and an empty volume does not pass for one', async () => {
  await createVolume(fresh.api, 'solo', MiB)
  const wal = join(nas, 'data/wal')
  renameSync(wal, `${wal}.away`)
  const plan = await fresh.run('backup restore nas --cluster --take-over --dry-run')
  const report = await fresh.run('backup restore nas --cluster --take-over', exitCode.failed)
  assert.match(report, /\ndata .* restored\nwal .* failed: .*damaged/)
  assert.match(report, /\nsolo .* another volume has this name/)
  assert.equal(await fresh.api.call('named_schedule.list', { query: { all: true } }), [])
  renameSync(`${wal}.away`, wal)
  await fresh.run('backup verify nas/wal')
  await fresh.api.call('volume.delete', { params: { name: 'solo' } })
  assert.match(plan, /\nwal .* failed: .*damaged/)
})

test('repeating the command completes the cluster', async () => {
  await fresh.run('backup restore nas --cluster --take-over')
  assert.equal(await namesIn(fresh), ['data', 'solo', 'wal'])
  const plan = await fresh.run('backup restore nas --cluster --take-over --dry-run')
  assert.match(plan, /keep their present content: .*solo/)
  assert.match(
    await fresh.run('schedule list'),
    /shop +group backups to nas .*\nsolo@1d +snapshots/,
  )
  assert.ok((await fresh.api.call('policy.list')).some(one => one.name === 'single'))
  const exported = (await fresh.api.call('export.list')).filter(one => one.volume === 'data')
  assert.is(exported.length, 1)
  await fresh.api.call('export.delete_of_volume', { params: { name: 'data' } })
  for (const [name, image] of Object.entries(images)) await fresh.assertContent(name, image)
  await until('the next group', async () => (await list(fresh)).filter(one => one.own).length === 2)
  await fresh.run('schedule remove shop')
  const [snapshot] = await fresh.snapshotsOf('data')
  await fresh.run(`volume label data@${snapshot} team=web`)
  assert.match(await fresh.run(`snapshot list data@${snapshot}`), 'team=web')
  assert.match(await fresh.run(`snapshot diff data@${snapshot} --digest`), /^[0-9a-f]{64} /)
  await fresh.run('schedule remove solo@1d')
})

test('a group is rolled back entirely or not at all', async () => {
  const changed = { data: Buffer.from(images.data), wal: Buffer.from(images.wal) }
  for (const [name, image] of Object.entries(changed))
    await fresh.write(name, image, 0, noise(9, 4096))
  const wal = (await list(fresh)).find(one => one.own && one.volume === 'wal')!
  const rollBack = `backup restore ${wal.name} --group --rollback --wait`
  flipBit(wal)
  assert.match(
    await fresh.run(rollBack, exitCode.failed),
    /data .* is damaged.*\nwal .* is damaged/,
  )
  assert.equal(await restores(), [])
  for (const [name, image] of Object.entries(changed)) await fresh.assertContent(name, image)
  flipBit(wal)
  await fresh.run(`backup verify ${wal.name}`)
  // The lost cluster has backups of that name too, but they are older.
  await fresh.run(`backup restore ${wal.target}/wal --group --rollback --wait`)
  for (const name of ['data', 'wal'] as const) await fresh.assertContent(name, images[name])
})

test('a volume has the policy and the labels that it got after its last backup', async () => {
  const { policy, labels } = await fresh.api.call('volume.show', { params: { name: 'solo' } })
  assert.equal([policy, labels], ['main', { tier: 'gold', 'csi.name': 'claim' }])
})

test('a volume without a backup gets its export once the operator has created it', async () => {
  await createVolume(fresh.api, 'scratch', MiB)
  const plan = await fresh.run('backup restore nas --cluster --take-over --dry-run')
  assert.match(plan, /\nnbd_export +scratch\S+ +planned/)
})

test.run()
