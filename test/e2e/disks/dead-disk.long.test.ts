// A peer returns with a dead disk after an absence longer than `rebuild_after`. The cluster must
// not rely on that disk, and must weight a larger replacement by its own size.
import { closeSync, openSync, truncateSync, writeSync } from 'node:fs'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { RebalancingCluster } from '../../helpers/cluster/rebalancing-cluster.ts'

interface Disk {
  id: number
  path: string
  size: number
  weight: number
  state: string
}

const limitMs = 60_000
const test = suite('dead disk')
const demo = new RebalancingCluster()

before(test, async () => {
  await demo.up('--peers', '4')
  await demo.json('p1', 'cluster', 'set', '--rebuild-after', '6s')
})
test.after(() => demo.down())

test('a disk that is dead when its peer returns is marked down, and then out again', async () => {
  const { path, size } = await diskOfP4()
  await demo.act('kill', 'p4')
  await until(disk => disk.state === 'out')
  destroySuperblocks(path, size)
  await demo.act('start', 'p4')
  // The disk is marked in when its peer returns, so its failure is reported again.
  await until(disk => disk.state === 'down')
  await until(disk => disk.state === 'out')
})

test('the replacement disk is weighted by its own size', async () => {
  const { path } = await diskOfP4()
  await demo.act('stop', 'p4')
  truncateSync(path, 0)
  truncateSync(path, 4 * 2 ** 30)
  await demo.act('start', 'p4')
  const found = await until(disk => disk.size === 4 * 2 ** 30 && disk.state === 'in')
  assert.is(found.weight, 4, 'the weight is the size in GiB')
})

async function diskOfP4(): Promise<Disk> {
  const id = await demo.diskOf('p4')
  const disks = await demo.json<Disk[]>('p1', 'disk', 'list')
  return disks.find(disk => disk.id === id)!
}

async function until(isTrue: (disk: Disk) => boolean): Promise<Disk> {
  const found = await poll(limitMs, 200, async () => {
    const disk = await diskOfP4()
    return isTrue(disk) ? disk : undefined
  })
  assert.ok(found, `the disk did not reach the expected state: ${JSON.stringify(await diskOfP4())}`)
  return found!
}

/** Overwrites both ends of the disk, which hold the superblocks. */
function destroySuperblocks(path: string, size: number): void {
  const bytes = Buffer.alloc(1 << 20, 7)
  const file = openSync(path, 'r+')
  for (const at of [0, size - bytes.length]) writeSync(file, bytes, 0, bytes.length, at)
  closeSync(file)
}

test.run()
