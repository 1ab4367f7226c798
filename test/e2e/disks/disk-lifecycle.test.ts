// Adds, grows, drains and removes disks, and rebuilds a lost one. The data of a volume must follow.
import { readFileSync, statSync, writeFileSync } from 'node:fs'
import { open } from 'node:fs/promises'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { DiskView } from '../../../src/disk/disk-view.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
import { apiOf, createPolicy, createVolume, exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { until } from '../../helpers/until.ts'

const MiB = 2 ** 20
const test = suite('disk lifecycle')
const demo = new DemoCluster()
const api = () => apiOf(demo.peer('p1').server)
const show = (id: number) => api().call('disk.show', { params: { id } })
const pieces = [0, 1, 2, 3, 4, 5, 6, 7].map(at => `-P ${at + 1} ${at * 4}M 256k`)
const verify = () => qemuIo(uri, ...pieces.map(piece => `read ${piece}`))
let uri = ''
let added: DiskView

before(test, async () => {
  await demo.up('--disk-size', '128MiB', '--no-volume')
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
  await createPolicy(api(), 'two', { copies: 2, pg_count: 8 })
  await createVolume(api(), 'v', 32 * MiB, 'two')
  uri = (await exportAt(api(), 'v', { limitMs: hangGuardMs })).uri
  await qemuIo(uri, ...pieces.map(piece => `write ${piece}`))
})
test.after(() => demo.down())

test('a new disk grows, and receives its share of the replicas', async () => {
  const path = join(demo.peer('p1').dir, 'extra')
  added = await demo.json('p1', 'disk', 'add', path, '--size', '96MiB')
  await demo.json('p1', 'disk', 'resize', `${added.id}`, '--size', '128MiB')
  assert.equal([(await show(added.id)).size, statSync(path).size], [128 * MiB, 128 * MiB])
  await until('a rebalance', async () => (await show(added.id)).groups > 0)
  await verify()
})

test('a drained disk is removed without --force, and can then be erased', async () => {
  const old = (await api().call('disk.list')).find(one => one.peer === 'p1' && one.id !== added.id)!
  await demo.json('p1', 'disk', 'drain', `${old.id}`)
  await until('the drain', async () => (await show(old.id)).groups === 0)
  const removed = await demo.shoal('p1', 'disk', 'remove', `${old.id}`, '--confirm', `${old.id}`)
  assert.match(removed.stderr, 'its data remains on it')

  const isGone = async () => (await api().call('disk.list')).every(one => one.id !== old.id)
  await until('the removal', isGone)
  const erase = () => demo.shoal('p1', 'disk', 'erase', old.path, '--confirm', old.path)
  // The store is closed a moment after the disk has left the list. What it leaves needs no --wipe.
  const preview = () => demo.shoal('p1', 'disk', 'add', old.path, '--dry-run')
  await until('the release', async () => (await preview()).code === 0)
  const writeMagic = async (magic: string) => {
    await using file = await open(old.path, 'r+')
    await file.write(Buffer.from(magic, 'hex'), { position: MiB })
  }
  await writeMagic('0dd001c003')
  assert.match((await erase()).stderr, 'it holds VMFS_volume_member')
  await writeMagic('0000000000')
  assert.is((await erase()).code, 0)
  assert.ok(readFileSync(old.path).equals(Buffer.alloc(statSync(old.path).size)))

  // This is what an interruption leaves.
  writeFileSync(old.path, 'SHOAL\x01ER', { flag: 'r+' })
  const refused = await demo.shoal('p1', 'disk', 'add', old.path)
  assert.match(refused.stderr, 'it holds data whose erasure was interrupted')
  assert.is((await erase()).code, 0)
  await verify()
})

test('the replicas of a lost peer are rebuilt on the others', async () => {
  const groupsOfP3 = async () => (await api().call('peer.show', { params: { name: 'p3' } })).groups
  assert.ok((await groupsOfP3()) > 0)
  await demo.json('p1', 'cluster', 'set', '--rebuild-after', '5s')
  await demo.killAtOnce('p3')
  await until('the rebuild', async () => (await groupsOfP3()) === 0)
  await demo.waitFor('full redundancy', ({ volumes }) => volumes.degraded + volumes.blocked === 0)
  await verify()
})

test.run()
