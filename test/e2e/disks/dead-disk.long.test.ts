// A peer that was away for longer than `rebuild_after` returns without its disk: nothing counts on it. What
// takes its place is larger, and gets more.
import { closeSync, openSync, truncateSync, writeSync } from 'node:fs'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { MovingCluster } from '../../helpers/cluster/rebalancing-cluster.ts'

interface Disk {
  id: number
  path: string
  size: number
  weight: number
  state: string
}

const limitMs = 60_000
const dead = suite('dead disk')
const demo = new MovingCluster()

before(dead, async () => {
  await demo.up('--peers', '4')
  await demo.json('p1', 'cluster', 'set', '--rebuild-after', '6s')
})
dead.after(() => demo.down())

dead('a disk that is dead when its peer returns is down, and given up again', async () => {
  const { path, size } = await look()
  await demo.act('kill', 'p4')
  await until(disk => disk.state === 'out')
  spoil(path, size)
  await demo.act('start', 'p4')
  // Taken back with its peer, it is told of once more.
  await until(disk => disk.state === 'down')
  await until(disk => disk.state === 'out')
})

dead('the disk in its place has a share by its own size', async () => {
  const { path } = await look()
  await demo.act('stop', 'p4')
  truncateSync(path, 0)
  truncateSync(path, 4 * 2 ** 30)
  await demo.act('start', 'p4')
  const found = await until(disk => disk.size === 4 * 2 ** 30 && disk.state === 'in')
  assert.is(found.weight, 4, 'its GiB')
})

async function look(): Promise<Disk> {
  const id = await demo.diskOf('p4')
  const disks = await demo.json<Disk[]>('p1', 'disk', 'list')
  return disks.find(disk => disk.id === id)!
}

async function until(isTrue: (disk: Disk) => boolean): Promise<Disk> {
  const found = await poll(limitMs, 200, async () => {
    const disk = await look()
    return isTrue(disk) ? disk : undefined
  })
  assert.ok(found, `it stays as it is: ${JSON.stringify(await look())}`)
  return found!
}

/** Somebody else's bytes at both ends, where a store is known by. */
function spoil(path: string, size: number): void {
  const bytes = Buffer.alloc(1 << 20, 7)
  const file = openSync(path, 'r+')
  for (const at of [0, size - bytes.length]) writeSync(file, bytes, 0, bytes.length, at)
  closeSync(file)
}

dead.run()
