// One medium is reachable through several paths. It must never serve as two disks.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { DiskView } from '../../../src/disk/disk-view.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { FaultyDisk } from '../../helpers/faults/faulty-disk.ts'
import { LoopDevices } from '../../helpers/faults/loop-devices.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { until } from '../../helpers/scenarios/interrupted-command.ts'

requireRoot('loop devices')
const test = suite('shared medium')
const [demo, stranger] = [new DemoCluster(), new DemoCluster()]
const loops = new LoopDevices()
const image = join(demo.dir, 'image')
const half = `${64 * 2 ** 20}`
let disk: DiskView
before(test, async () => {
  await demo.up('--peers', '2', '--disk-size', '64MiB', '--no-volume')
  await tool('fallocate', '-l', '128M', image)
  disk = await demo.json('p1', 'disk', 'add', loops.attach(image, '--sizelimit', half))
})
test.after(async () => {
  loops.release()
  await stranger.down()
  await demo.down()
})

/** Asserts that `path` is refused with and without --wipe, and that no hint suggests a wipe. */
async function assertRefused(peer: string, path: string, message: RegExp): Promise<void> {
  for (const flags of [[], ['--wipe', '--confirm', path]]) {
    const { code, stderr } = await demo.shoal(peer, 'disk', 'add', path, ...flags)
    assert.is.not(code, 0)
    assert.match(stderr, message)
    assert.not.match(stderr, '--wipe')
  }
}

test('the file beneath a disk, and a device over part of it, are refused', async () => {
  await assertRefused('p1', image, /overlaps disk 3/)
  await assertRefused('p1', loops.attach(image, '--offset', '32MiB'), /overlaps disk 3/)
})

test('the unused part of the same file is accepted', async () => {
  await demo.json('p1', 'disk', 'add', loops.attach(image, '--offset', half))
})

test('another peer that sees the disk refuses it', async () => {
  await assertRefused('p2', image, /is disk 3 of this cluster/)
})

test('a path whose relation to the disk is unknown to the kernel is refused', async () => {
  const alias = join(demo.dir, 'alias')
  await tool('touch', alias)
  const fuse = await FaultyDisk.alias(disk.path, alias)
  await assertRefused('p1', alias, /same contents as disk 3/).finally(() => fuse.end())
})

test('an older copy of the disk can be wiped and added', async () => {
  const copy = join(demo.dir, 'copy')
  await tool('dd', `if=${disk.path}`, `of=${copy}`, 'bs=1M', 'iflag=direct')
  // The disk diverges from its copy with the next backup of the cluster state.
  await demo.json('p1', 'policy', 'create', 'other', '--replicas', '1')
  const add = () => demo.shoal('p1', 'disk', 'add', copy, '--wipe', '--confirm', copy)
  await until('the copy is added', async () => (await add()).code === 0)
})

test('a disk that another cluster formats is fenced', async () => {
  await stranger.up('--peers', '1', '--disk-size', '64MiB', '--no-volume')
  const path = loops.attach(image, '--sizelimit', half)
  // The addition itself may fail, if the first store overwrites something before it is fenced.
  await stranger.shoal('p1', 'disk', 'add', path, '--wipe', '--confirm', path)
  await demo.waitForEvent('store_fenced')
  assert.is((await demo.json<DiskView>('p1', 'disk', 'show', '3')).state, 'fenced')
})

test.run()
