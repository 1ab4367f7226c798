// A disk that cannot read some sectors: clients are answered from another copy, and what was there is
// written anew. The bytes below the errors are wrong, too, so that only a real repair makes them good.
import { closeSync, openSync, readSync } from 'node:fs'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import type { DiskView } from '../../../src/disk/disks.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { cellsOf, flipAt } from '../../helpers/faults/disk-corruption.ts'
import { FaultyDisk } from '../../helpers/faults/faulty-disk.ts'

const byte = 0x5a
const errors = 40

const unreadable = suite('read errors')
const demo = new DemoCluster()
let disk: FaultyDisk | undefined

before(unreadable, async () => {
  await demo.up()
  await tool('qemu-io', '-f', 'raw', '-c', `write -P ${byte} 0 24M`, demo.uri)
  await demo.folded('p1')
})
unreadable.after(async () => {
  await demo.down()
  await disk?.end()
})

unreadable('what a disk cannot read comes from another copy, and is repaired', async () => {
  // The head reads from the disk of its own peer first.
  const { path } = await diskOf('p1')
  await demo.act('stop', 'p1')
  const all = cellsOf(path, byte)
  const step = Math.floor(all.length / errors)
  const bad = all.filter((_, at) => at % step === 0).slice(0, errors)
  assert.is(bad.length, errors)
  flipAt(path, bad)
  // Opened before it is hidden: what lies below the errors.
  const file = openSync(path, 'r')
  disk = await FaultyDisk.over(
    path,
    bad.map(offset => ({ iotype: 'read', offset })),
  )
  await demo.act('start', 'p1')
  await demo.waitHealthy(90_000)
  // Of a long read only the first bad block is repaired, and reads avoid a disk that was late.
  await readBack(24 * 1024)
  const isRepaired = async () => {
    await readBack(64)
    await demo.folded('p1')
    return bad.every(offset => holdsByte(file, offset)) || undefined
  }
  assert.ok(await poll(90_000, 0, isRepaired), 'each bad cell is written anew')
  closeSync(file)
  const { state, stats } = await diskOf('p1')
  assert.is(state, 'in', 'a few errors leave it in')
  assert.is(stats?.read_errors, errors, 'each counts once')
  // THESE SECTORS FAIL ALSO AFTER THEY WERE WRITTEN: one that is read again is repaired again.
  assert.ok(stats!.repaired_blocks! >= errors)
  await demo.event('blocks_repaired')
})

/** In pieces of so many KiB. */
async function readBack(piece: number): Promise<void> {
  const starts = Array.from({ length: (24 * 1024) / piece }, (_, at) => at * piece)
  const reads = starts.flatMap(start => ['-c', `read -q -P ${byte} ${start}k ${piece}k`])
  assert.not.match(await tool('qemu-io', '-f', 'raw', ...reads, demo.uri), /failed/)
}

function holdsByte(file: number, offset: number): boolean {
  const cell = Buffer.alloc(4096)
  readSync(file, cell, 0, cell.length, offset)
  return cell.every(one => one === byte)
}

async function diskOf(peer: string): Promise<DiskView> {
  const disks = await demo.json<DiskView[]>('p1', 'disk', 'list')
  return disks.find(one => one.peer === peer)!
}

unreadable.run()
