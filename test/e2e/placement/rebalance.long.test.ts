// Applies overlapping topology changes for several minutes under verified load, while peers and
// control processes are killed. The changes are seeded, so every run makes the same ones.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { seededRandom } from '../../../src/common/random.ts'
import { before } from '../../helpers/before.ts'
import { Load } from '../../helpers/clients/fio-load.ts'
import { fio } from '../../helpers/cluster/demo-cluster.ts'
import {
  assertApart,
  assertEven,
  membersByDisk,
  RebalancingCluster,
} from '../../helpers/cluster/rebalancing-cluster.ts'
import { sleep } from '../../helpers/sleep.ts'

const test = suite('rebalance, long')
const demo = new RebalancingCluster()
const random = seededRandom(11)
const rounds = 16
const settleTimeoutMs = 180_000
/** One replica may be unavailable because its peer was killed. */
const copiesMin = 2
const kept = ['--offset=512M', '--size=256M', '--bs=256k', '--iodepth=4']
const sizes = ['--disks', '2', '--disk-size', '512MiB']
let load: Load

before(test, async () => {
  await demo.up('--peers', '5', ...sizes)
  // Pin the default PG count for ten disks. One replica on sixteen disks would quadruple it.
  await demo.json('p1', 'policy', 'set', 'default', '--groups', '512')
  await fio({ uri: demo.uri, rw: 'write', more: [...kept, '--do_verify=0'] })
  load = Load.verified(demo.uri, 15 * 60, ['--bsrange=4k-64k', '--size=96M'])
  await demo.json('p1', 'task', 'set', 'rebalance', '--per-disk', '8', '--per-peer', '16')
})
test.after(async () => {
  load?.kill()
  await demo.down()
})

test('the cluster grows to eight peers while one is killed and restarted', async () => {
  const growing = demo.up('--peers', '8', ...sizes)
  await sleep(1_000)
  await growing
  await demo.act('kill', 'p3')
  await sleep(8_000)
  await demo.act('start', 'p3')
  const map = await demo.settle(settleTimeoutMs, copiesMin)
  assertEven(
    map,
    map.disks.map(disk => disk.id),
  )
})

test('overlapping changes converge on the placement for the final topology', async () => {
  const draining = new Set<number>()
  for (let round = 0; round < rounds; round++) {
    await change(Math.floor(random.fraction() * 5), draining)
    await sleep(500 + Math.floor(random.fraction() * 4_000))
    load.assertRunning()
  }
  await demo.settle(settleTimeoutMs, copiesMin)
  for (const disk of draining) await demo.json('p1', 'disk', 'undrain', `${disk}`)
  const map = await demo.settle(settleTimeoutMs, copiesMin)
  const peers = new Map(map.disks.map(disk => [disk.id, disk.peer]))
  assertApart(map, disk => peers.get(disk)!)
  assertEven(
    map,
    map.disks.map(disk => disk.id),
  )
})

async function change(kind: number, draining: Set<number>): Promise<void> {
  const { disks } = await demo.map()
  const disk = disks[Math.floor(random.fraction() * disks.length)]!
  if (kind === 0 && draining.size < 4) {
    draining.add(disk.id)
    await demo.json('p1', 'disk', 'drain', `${disk.id}`)
  } else if (kind === 1 && draining.size > 0) {
    const [first] = draining
    draining.delete(first!)
    await demo.json('p1', 'disk', 'undrain', `${first}`)
  } else if (kind === 2) {
    await killControlOfLeader()
  } else if (kind === 3 && disk.peer !== 'p1') {
    await demo.act('kill', disk.peer)
    await sleep(6_000)
    await demo.act('start', disk.peer)
  } else {
    await demo.json('p1', 'peer', 'set', disk.peer, '--domain', `rack=r${random.hex(1)}`)
  }
}

async function killControlOfLeader(): Promise<void> {
  const { leader } = await demo.json<{ leader: string | null }>('p1', 'cluster', 'show')
  if (leader === null) return
  const { pid } = demo.peer(leader)
  if (pid !== null) process.kill(pid, 'SIGKILL')
  await demo.act('start', leader)
}

test('the replica count can be lowered and raised again', async () => {
  const set = (copies: number) =>
    demo.json('p1', 'policy', 'set', 'default', '--replicas', `${copies}`, '--confirm', 'default')
  await set(2)
  await demo.settle(settleTimeoutMs, 2, 'p1', 2)
  // This lowers `min_in_sync` from 2 to 1 while the volume is attached.
  await set(1)
  await demo.settle(settleTimeoutMs, 1, 'p1', 1)
  await sleep(3_000)
  load.assertRunning()
  await set(3)
  await demo.settle(settleTimeoutMs, 1)
})

test('a peer is drained and removed completely', async () => {
  await demo.json('p1', 'peer', 'drain', 'p8')
  const map = await demo.settle(settleTimeoutMs, 3)
  const counts = membersByDisk(map)
  for (const disk of map.disks.filter(one => one.peer === 'p8')) assert.is(counts.get(disk.id), 0)
  await demo.json('p1', 'peer', 'remove', 'p8', '--confirm', 'p8')
  await demo.waitFor('the removal of p8', status => status.peers.length === 7, 60_000)
})

test('the load saw no error, and the initial data is intact', async () => {
  await load.stop()
  await fio({ uri: demo.uri, rw: 'read', more: kept })
  await demo.waitHealthy(60_000)
})

test.run()
