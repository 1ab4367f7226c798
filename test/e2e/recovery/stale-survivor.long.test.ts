// Recovers the cluster from a survivor that has missed a change of policy, a rollback, a resize and a
// new volume. A peer that has them returns later. It must keep them until the operator adopts its state.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'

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

function waitForReason(code: string, peer: string, isPresent = true) {
  const isShown = (reasons: { code: string }[]) => reasons.some(one => one.code === code)
  return demo.waitFor(code, ({ reasons }) => isShown(reasons) === isPresent, undefined, peer)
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
    await demo.json('p2', 'disk', 'set', String(id), '--labels', 'new')
  await demo.json('p2', 'policy', 'create', 'two', '--copies', '2', '--labels', 'new')
  await demo.waitHealthy()
  await demo.act('stop', 'p1')

  await demo.json('p2', 'volume', 'set', 'moved', '--policy', 'two', '--yes', '--confirm', 'moved')
  await demo.json('p2', 'snapshot', 'rollback', 'rolled@good', '--yes', '--confirm', 'rolled')
  await demo.json('p2', 'volume', 'resize', 'rolled', '8MiB')
  await io('rolled', 'write -P 0x23 6M 1M')
  await demo.json('p2', 'volume', 'create', 'new', '--size', '4MiB')
  await io('new', 'write -P 0x31 0 1M')
  await demo.waitForEvent('volume_converted', 'p2')
  await io('moved', 'write -P 0x12 1M 1M')
  await demo.killAtOnce('p2', 'p3')
})

test('a peer with the newer state is reported, and does not follow', async () => {
  await demo.act('start', 'p1')
  await demo.json('p1', 'cluster', 'recover', '--confirm', 'demo')
  await waitForReason('recovery_unfinished', 'p1')
  await waitForReason('disks_unreported', 'p1', false)
  await demo.act('start', 'p2')
  const { reasons } = await waitForReason('newer_state', 'p1')
  assert.match(reasons.find(one => one.code === 'newer_state')!.message, 'moved, rolled, new')
  await waitForReason('newer_state', 'p2')
})

test('recovering from that peer restores all of them', async () => {
  await demo.json('p2', 'cluster', 'recover', '--confirm', 'demo')
  await demo.act('start', 'p3')
  await demo.waitForCluster('p1 to follow', 'p1', ({ incarnation }) => incarnation === 3)
  await demo.finishRecovery('p2')
  await demo.waitHealthy()
  await io('moved', 'read -P 0x11 0 1M', 'read -P 0x12 1M 1M')
  await io('rolled', 'read -P 0x21 0 1M', 'read -P 0x23 6M 1M')
  await io('new', 'read -P 0x31 0 1M')
})

test.run()
