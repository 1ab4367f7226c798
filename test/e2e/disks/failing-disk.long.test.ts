// A disk on which more goes bad than a disk should lose is drained while it still can be copied from.
// Nothing is lost: where no other disk may take its copies, it keeps them.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import type { DiskView } from '../../../src/disk/disks.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster, fio, type StatusResult, tool } from '../../helpers/cluster/demo-cluster.ts'
import { cellsOf, flipBits } from '../../helpers/faults/disk-corruption.ts'
import { FaultyDisk } from '../../helpers/faults/faulty-disk.ts'
import { pause, wake } from '../../helpers/faults/pause.ts'
import { sleep } from '../../helpers/sleep.ts'

/** A disk is drained beyond 20,000 bad blocks. */
const badBlocks = 24_000
const data = ['--size=112M', '--bs=256k', '--iodepth=4']
const failing = suite('failing disk')
const demo = new DemoCluster()
let unreadable: FaultyDisk | undefined
before(failing, async () => {
  await demo.up()
})
failing.after(async () => {
  await demo.down()
  await unreadable?.end()
})

failing('a few bad blocks leave it in, with too many it is drained', async () => {
  await fio({ uri: demo.uri, rw: 'write', more: data })
  await folded()
  const before = (await disk())!
  flipBits(before.path, 500, 1)
  await check(before.id)
  assert.is((await disk())?.state, before.state)
  await folded()
  flipBits(before.path, badBlocks, 2)
  await checkWhileNobodyDecides(before.id)
  await demo.waitFor('a drain', status => status.reasons.some(isBlocked), 60_000)
  const events = await demo.json<{ code: string }[]>('p1', 'event', 'list')
  assert.ok(events.some(event => event.code === 'disk_failing'))
  const isWhole = (status: StatusResult) => status.volumes.degraded === 0
  await demo.waitFor('all copies, for there is no other disk', isWhole, 60_000)
  const after = (await disk())!
  assert.equal([after.state, after.groups], ['draining', before.groups])
  await fio({ uri: demo.uri, rw: 'read', more: data })
})

failing('so is one with more than 200 read errors', async () => {
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x5a 0 64M', demo.uri)
  await demo.folded('p2')
  const { id, path } = (await disk('p2'))!
  await demo.act('stop', 'p2')
  const bad = cellsOf(path, 0x5a).filter((_, at) => at % 64 === 0)
  unreadable = await FaultyDisk.over(
    path,
    bad.map(offset => ({ iotype: 'read', offset })),
  )
  await demo.act('start', 'p2')
  await demo.waitFor('all copies', status => status.volumes.degraded === 0, 60_000)
  await demo.json('p1', 'volume', 'scrub', 'demo', '--wait')
  const isDrained = async () => (await disk('p2'))?.state === 'draining' || undefined
  assert.ok(await poll(60_000, 200, isDrained), `disk ${id} stays in`)
  assert.not.match(
    await tool('qemu-io', '-f', 'raw', '-c', 'read -P 0x5a 0 64M', demo.uri),
    /failed/,
  )
})

/** With nowhere to go. */
const isBlocked = ({ code }: { code: string }) => code === 'placement_blocked'

/** For longer than a proposal lives. */
async function checkWhileNobodyDecides(id: number): Promise<void> {
  await demo.json('p3', 'disk', 'check', String(id))
  const others = ['p1', 'p2'].map(name => demo.peer(name).data_pid!)
  await pause(others)
  await sleep(20_000)
  wake(others)
}

async function check(id: number): Promise<void> {
  await demo.json('p3', 'disk', 'check', String(id), '--wait')
}

async function disk(peer = 'p3'): Promise<DiskView | undefined> {
  const disks = await demo.json<DiskView[]>('p1', 'disk', 'list')
  return disks.find(one => one.peer === peer)
}

/** Data leaves the logs when nobody writes for two seconds. */
async function folded(): Promise<void> {
  await sleep(3_500)
}

failing.run()
