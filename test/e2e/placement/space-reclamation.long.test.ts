// Moves PGs to a new peer. The disks that they left must free their space, so that the total usage
// does not grow.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { fio } from '../../helpers/cluster/demo-cluster.ts'
import { RebalancingCluster } from '../../helpers/cluster/rebalancing-cluster.ts'
import { sleep } from '../../helpers/sleep.ts'

const settleMs = 180_000
/** A disk deletes the data of a PG one minute after it has left that PG. */
const dropMs = 120_000
const written = ['--bs=256k', '--size=256M', '--iodepth=4']

const test = suite('space reclamation')
const demo = new RebalancingCluster()
before(test, async () => {
  await demo.up('--peers', '3', '--disk-size', '1GiB')
  await fio({ uri: demo.uri, rw: 'write', more: [...written, '--do_verify=0'] })
})
test.after(() => demo.down())

/** Returns the used bytes of all disks, or of one peer's. Peers report them periodically. */
async function used(peer?: string): Promise<number> {
  const disks = await demo.json<{ peer: string; used: number }[]>('p1', 'disk', 'list')
  const counted = disks.filter(disk => peer === undefined || disk.peer === peer)
  return counted.reduce((sum, disk) => sum + disk.used, 0)
}

test('the old disks free the space of the PGs that moved to a fourth peer', async () => {
  const mib = 2 ** 20
  while ((await used()) < 3 * 250 * mib) await sleep(500)
  const usedBefore = await used()
  await demo.up('--peers', '4', '--disk-size', '1GiB')
  await demo.settle(settleMs, 3)
  while ((await used('p4')) < 100 * mib) await sleep(500)
  const movedBytes = await used('p4')
  const end = Date.now() + dropMs
  while ((await used()) > usedBefore + movedBytes / 4 && Date.now() < end) await sleep(2_000)
  const usedAfter = await used()
  assert.ok(
    usedAfter < usedBefore + movedBytes / 4,
    `${usedBefore / mib} -> ${usedAfter / mib} MiB`,
  )
  await fio({ uri: demo.uri, rw: 'read', more: written })
})

test.run()
