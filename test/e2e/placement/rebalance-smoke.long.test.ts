// Adds peers, drains a disk and changes failure domains under verified load. rebalance.long.test.ts
// adds crashes and overlapping changes.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { Load } from '../../helpers/clients/fio-load.ts'
import { fio } from '../../helpers/cluster/demo-cluster.ts'
import {
  assertApart,
  assertEven,
  type MapView,
  membersByDisk,
  RebalancingCluster,
} from '../../helpers/cluster/rebalancing-cluster.ts'

const test = suite('rebalance')
const demo = new RebalancingCluster()
const small = ['--disk-size', '320MiB']
const settleTimeoutMs = 60_000
/** A range near the end of the volume, which is written once and verified at the end. */
const kept = ['--offset=768M', '--size=32M', '--bs=256k', '--iodepth=4']
/** The load lasts about as long as the steps that move data. */
const loadSeconds = 32
let load: Load

before(test, async () => {
  await demo.up('--peers', '5', ...small)
  // Pin the default PG count for five disks. Twice as many PGs would take twice as long to move.
  await demo.json('p1', 'policy', 'set', 'default', '--groups', '256')
  await fio({ uri: demo.uri, rw: 'write', more: [...kept, '--do_verify=0'] })
  load = Load.verified(demo.uri, loadSeconds, ['--bsrange=4k-64k', '--size=48M'])
})
test.after(async () => {
  load?.kill()
  await demo.down()
})

test('new peers receive nothing while rebalancing is paused, and their share afterwards', async () => {
  await demo.json('p1', 'task', 'pause', 'rebalance')
  const limits = ['--per-disk', '32', '--per-peer', '32']
  await demo.json('p1', 'task', 'set', 'rebalance', ...limits)
  await demo.up('--peers', '8', ...small)
  const [task] = await demo.tasks()
  assert.equal([task!.id, task!.state], ['rebalance', 'paused'])
  assert.equal(newcomers(await demo.map()), [0, 0, 0])
  const planned = await demo.json<{ moved: number }>('p1', 'disk', 'drain', '1', '--dry-run')
  assert.ok(planned.moved > 0)
  await demo.json('p1', 'task', 'resume', 'rebalance')
  const map = await demo.settle(settleTimeoutMs)
  assertEven(
    map,
    map.disks.map(disk => disk.id),
  )
})

test('a drain survives a crash of the control process on the leader', async () => {
  const disk = await demo.diskOf('p4')
  const refused = await demo.shoal('p1', 'disk', 'remove', `${disk}`, '--confirm', `${disk}`)
  assert.is(refused.code, 5)
  assert.match(refused.stderr, `shoal disk drain ${disk}`)
  await demo.json('p1', 'disk', 'drain', `${disk}`)
  const { leader } = await demo.json<{ leader: string }>('p1', 'cluster', 'show')
  process.kill(demo.peer(leader).pid!, 'SIGKILL')
  await demo.act('start', leader)
  const map = await demo.settle(settleTimeoutMs)
  assert.is(membersByDisk(map).get(disk), 0)
  await demo.json('p1', 'disk', 'remove', `${disk}`, '--confirm', `${disk}`)
  await demo.waitFor('the removal of the disk', status => status.disks.total === 7, 30_000)
})

test('replicas are spread across racks, and again after two racks are merged', async () => {
  const racks = ['r1', 'r1', 'r2', 'r2', 'r3', 'r3', 'r4', 'r4']
  for (const [at, rack] of racks.entries())
    await demo.json('p1', 'peer', 'set', `p${at + 1}`, '--domain', `rack=${rack}`)
  await demo.json('p1', 'policy', 'set', 'default', '--domain', 'rack')
  await demo.settle(settleTimeoutMs)
  for (const peer of ['p7', 'p8']) await demo.json('p1', 'peer', 'set', peer, '--domain', 'rack=r3')
  const map = await demo.settle(settleTimeoutMs)
  assertApart(map, rackOf(map))
})

test('the PGs split under load', async () => {
  const members = (map: MapView) => map.policies[0]!.pgs.map(pg => pg.members)
  const before = members(await demo.map())
  await demo.json('p1', 'policy', 'set', 'default', '--groups', `${before.length * 2}`)
  await demo.waitHealthy(settleTimeoutMs)
  const after = members(await demo.settle(settleTimeoutMs))
  assert.is(after.length, before.length * 2)
})

test('the load saw no error, and the initial data is intact', async () => {
  await load.end()
  await fio({ uri: demo.uri, rw: 'read', more: kept })
  await demo.waitHealthy(30_000)
})

function newcomers(map: MapView): number[] {
  const counts = membersByDisk(map)
  return map.disks
    .filter(disk => ['p6', 'p7', 'p8'].includes(disk.peer))
    .map(disk => counts.get(disk.id)!)
}

function rackOf(map: MapView): (disk: number) => string {
  const racks = new Map(map.peers.map(peer => [peer.name, peer.rack]))
  const peers = new Map(map.disks.map(disk => [disk.id, disk.peer]))
  return disk => racks.get(peers.get(disk)!)!
}

test.run()
