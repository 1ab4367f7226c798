// Recovers the cluster on a survivor that has missed a change of policy, a rollback, a resize and a new
// volume. A disk that has them returns later. It must stay unchanged until the operator continues from it.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { until } from '../../helpers/until.ts'

const test = suite('stale survivor')
const demo = new DemoCluster()
before(test, async () => {
  await demo.up()
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
})
test.after(() => demo.down())

/** Runs `qemu-io` on a temporary export at p2. */
async function io(volume: string, ...commands: string[]): Promise<void> {
  const created = await demo.json<{ id: number; uri: string }>(
    'p2',
    ...['export', 'create', volume, '--nbd'],
  )
  const args = commands.flatMap(command => ['-c', command])
  assert.not.match(await tool('qemu-io', '-f', 'raw', ...args, created.uri), /failed/)
  await demo.json('p2', 'export', 'delete', String(created.id))
}

/** Waits until the disk of `peer` stays closed for a reason that matches. */
async function waitUntilClosed(peer: string, reason: RegExp): Promise<void> {
  await until(`the disk of ${peer} to stay closed`, async () => {
    const { stdout } = await demo.shoal(peer, 'disk', 'show', await diskOf(peer), '--json')
    return reason.test(stdout)
  })
}

async function diskOf(peer: string): Promise<string> {
  const disks = await demo.json<{ id: number; peer: string }[]>(peer, 'disk', 'list')
  return String(disks.find(disk => disk.peer === peer)!.id)
}

test('the survivor misses four changes', async () => {
  await demo.json('p1', 'export', 'delete', '1')
  for (const name of ['moved', 'rolled'])
    await demo.json('p2', 'volume', 'create', name, '--size', '4MiB')
  await io('moved', 'write -P 0x11 0 1M')
  await io('rolled', 'write -P 0x21 0 1M')
  await demo.json('p2', 'snapshot', 'create', 'rolled@good')
  await io('rolled', 'write -P 0x22 0 1M')
  // The target of a move must be healthy, so it must not use the disk of the survivor.
  const disks = await demo.json<{ id: number; peer: string }[]>('p2', 'disk', 'list')
  for (const { id } of disks.filter(disk => disk.peer !== 'p1'))
    await demo.json('p2', 'disk', 'set', String(id), '--label', 'new')
  await demo.json('p2', 'policy', 'create', 'two', '--replicas', '2', '--label', 'new')
  await demo.waitHealthy()
  await demo.act('stop', 'p1')

  await demo.json('p2', 'volume', 'set', 'moved', '--policy', 'two', '--yes', '--confirm', 'moved')
  await demo.json(
    'p2',
    'snapshot',
    'rollback',
    'rolled@good',
    '--no-undo',
    '--yes',
    '--confirm',
    'rolled',
  )
  await demo.json('p2', 'volume', 'resize', 'rolled', '8MiB')
  await io('rolled', 'write -P 0x23 6M 1M')
  await demo.json('p2', 'volume', 'create', 'new', '--size', '4MiB')
  await io('new', 'write -P 0x31 0 1M')
  await demo.waitForEvent('volume_converted', 'p2')
  await io('moved', 'write -P 0x12 1M 1M')
  await demo.killAtOnce('p2', 'p3')
})

test('a disk that was absent from the recovery stays closed, and names what it has changed', async () => {
  await demo.act('start', 'p1')
  await demo.json('p1', 'cluster', 'recover', '--confirm', 'demo', '--allow-data-loss')
  await demo.waitForCluster('p1 to lead', 'p1', ({ leader }) => leader === 'p1')
  await demo.waitForInventory('p1')
  await demo.act('start', 'p2')
  await waitUntilClosed('p2', /newer state of these volumes.*moved, rolled/)
})

test('recovering from that disk restores all changes', async () => {
  const disk = join(demo.peer('p2').dir, 'disks', 'disk1')
  await demo.json('p2', 'cluster', 'recover', '--from-disks', disk, '--confirm', 'demo')
  await demo.act('start', 'p3')
  await demo.waitForCluster('p1 to follow', 'p1', ({ incarnation }) => incarnation === 3)
  await waitUntilClosed('p1', /served in another recovery/)
  await demo.waitForInventory('p2')
  await io('moved', 'read -P 0x11 0 1M', 'read -P 0x12 1M 1M')
  await io('rolled', 'read -P 0x21 0 1M', 'read -P 0x23 6M 1M')
  await io('new', 'read -P 0x31 0 1M')
})

test('the disk that served in the abandoned recovery can be wiped and added again', async () => {
  const id = await diskOf('p1')
  await demo.json('p1', 'disk', 'remove', id, '--force', '--allow-degraded', '--confirm', id)
  const disk = join(demo.peer('p1').dir, 'disks', 'disk1')
  await until('the disk to be added', async () => {
    const { code } = await demo.shoal('p1', 'disk', 'add', disk, '--wipe', '--confirm', disk)
    return code === 0
  })
  await demo.waitHealthy()
})

test.run()
