// A disk on which more goes bad than a disk should lose is drained while it still can be copied from.
// Nothing is lost: where no other disk may take its copies, it keeps them.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { DiskView } from '../../src/disk/disks.ts'
import { before } from '../helpers/before.ts'
import { DemoCluster, fio, type StatusResult } from '../helpers/demo-cluster.ts'
import { flipBits } from '../helpers/disk-damage.ts'
import { pause, wake } from '../helpers/pause.ts'
import { sleep } from '../helpers/sleep.ts'

/** A disk is drained beyond 20,000 bad blocks. */
const badBlocks = 24_000
const data = ['--size=112M', '--bs=256k', '--iodepth=4']
const failing = suite('failing disk')
const demo = new DemoCluster()
before(failing, async () => {
  await demo.up()
})
failing.after(() => demo.down())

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

async function disk(): Promise<DiskView | undefined> {
  const disks = await demo.json<DiskView[]>('p1', 'disk', 'list')
  return disks.find(one => one.peer === 'p3')
}

/** Data leaves the logs when nobody writes for two seconds. */
async function folded(): Promise<void> {
  await sleep(3_500)
}

failing.run()
