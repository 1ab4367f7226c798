// Kills a peer with three disks, and reads its volumes with `shoal rescue`. rescue.long.test.ts adds
// several peers, stale replicas, log devices, splits and damage.
import { existsSync, renameSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ClusterState } from '../../../src/data/state.ts'
import { before } from '../../helpers/before.ts'
import { askData } from '../../helpers/cluster/data-socket.ts'
import { causesOf, hashOf, ModelledCluster } from '../../helpers/cluster/rescue.ts'
import { noise } from '../../helpers/cluster/site.ts'
import { waitForStateBackups } from '../../helpers/cluster/state-backups.ts'
import { until } from '../../helpers/until.ts'

const test = suite('rescue')
const demo = new ModelledCluster()
const names = ['disk1', 'disk2', 'disk3']
const disks = names.map(name => join(demo.dir, 'p1/disks', name))
const MiB = 2 ** 20
let hashes: string[] = []

before(test, async () => {
  await demo.up('--peers', '1', '--disks', '3', '--disk-size', '64MiB', '--no-volume')
  await demo.run(`key create --recovery-file ${demo.recoveryFile}`)
  await demo.run('policy create two --replicas 2 --domain disk --groups 4')
  await demo.run('policy create coded --ec 2+1 --domain disk --groups 4')
  await demo.run('policy create three --replicas 3 --domain disk --groups 1')
  await demo.create('rep', 4, '--policy three')
  await demo.put('rep', 0, noise(4, 8192))
  await demo.create('db', 12, '--policy coded --encrypt')
  await demo.put('db', 700, noise(1, 2 * MiB))
  await demo.snapshot('db', 'old')
  await demo.clone('db@old', 'copy', '--policy two')
  await demo.put('copy', 900, noise(2, 8192))
})
test.after(() => demo.down())

test('the disks of a running peer are not read', async () => {
  await demo.run(`rescue list ${disks[0]}`, 3).then(text => assert.match(text, 'it is in use'))
})

/** Rolls the clone back. For a while, the stores list the layer that this drops as deleted. */
async function dropLayer() {
  await demo.snapshot('copy', 'base')
  const params = { name: 'copy' }
  await demo.api.call('export.delete_of_volume', { params, query: { force: true } })
  const body = { undo: false, dry_run: false }
  await demo.api.call('snapshot.rollback', { params: { name: 'copy@base' }, body })
  await until('the purge of the layer', async () => {
    const { volumes } = await askData<ClusterState>(demo.peer('p1').dir, 'state.get')
    return volumes.every(volume => volume.tree.dropped.length === 0)
  })
  await waitForStateBackups(demo, names)
}

test('after kill -9, any two of three disks yield a volume, its snapshot and a clone', async () => {
  await dropLayer()
  await demo.put('db', 701, noise(3, 4096))
  await demo.put('db', 1000, 64 << 10)
  await demo.killAtOnce('p1')
  hashes = disks.map(hashOf)
  for (const [at, name] of ['db', 'db@old', 'rep'].entries())
    await demo.assertComplete(disks.toSpliced(at, 1), [name])
  // One replica of two may have continued alone.
  await demo.assertUnconfirmed(disks.slice(0, 2), ['copy'])
  await demo.assertComplete(disks, ['copy'])
})

test('one disk yields a part, and the rest is reported', async () => {
  const { volumes, cluster } = await demo.list([disks[0]!])
  assert.equal(
    cluster.disks.map(one => one.status),
    ['ok', 'absent', 'absent'],
  )
  const [db, rep] = ['db', 'rep'].map(name => volumes.find(one => one.name === name)!)
  assert.equal([db!.locked, db!.incomplete_bytes, rep!.outdated_bytes], [true, 12 * MiB, 4 * MiB])
  const { missing_bytes, uncertain_bytes, ranges } = await demo.extract([disks[0]!], 'db')
  assert.equal([missing_bytes, uncertain_bytes], [8 * MiB, 4 * MiB])
  assert.equal(causesOf(ranges), ['no_replica', 'unconfirmed'])
})

test('a failed extraction leaves no file, and no disk has changed', async () => {
  const to = join(demo.dir, 'db.img')
  const extract = (...args: string[]) => demo.rescue(disks, 'extract', '--volume', 'db', ...args)
  assert.match((await extract('--to', to)).stderr, 'needs the recovery file of the key')
  assert.not(existsSync(to) || existsSync(`${to}.partial`))
  const ontoDisk = await extract('--to', disks[1]!)
  assert.match(ontoDisk.stderr, 'is one of the disks')
  assert.not.match(ontoDisk.stderr, 'delete')
  assert.match((await extract('--to', demo.recoveryFile)).stderr, 'already exists')
  for (const notFile of [`${to}/`, demo.dir, '/dev/null'])
    assert.match((await extract('--to', notFile)).stderr, '--to must name a file')
  assert.equal(disks.map(hashOf), hashes)
})

test('the disk that failed first yields its old data as uncertain, and the others prove theirs', async () => {
  const early = join(demo.dir, 'early')
  renameSync(disks[0]!, early)
  const old = Buffer.from(demo.images.get('rep')!)
  await demo.act('start', 'p1')
  await demo.put('rep', 0, noise(5, 8192))
  await waitForStateBackups(demo, names.slice(1))
  await demo.killAtOnce('p1')
  const { ranges, image } = await demo.extract([early], 'rep')
  assert.ok(image.equals(old))
  assert.equal(ranges, [{ offset: 0, length: 4 * MiB, missing: false, cause: 'unconfirmed' }])
  await demo.assertComplete(disks.slice(1), ['rep'])
})

test.run()
