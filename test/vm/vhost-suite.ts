// A Linux guest verifies its vhost-user disk while the data process is killed and restarted, the volume
// gets a snapshot and grows, and the machine migrates to another peer (docs/internals/vhost-user.md).
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { readDemo } from '../../src/clients/demo/demo-file.ts'
import { findProcesses } from '../../src/clients/demo/peer-process.ts'
import { before } from '../helpers/before.ts'
import { apiOf } from '../helpers/cluster/api.ts'
import { DemoCluster } from '../helpers/cluster/demo-cluster.ts'
import { until } from '../helpers/until.ts'
import { requireGuest } from './guest.ts'
import { VhostGuest } from './vhost-guest.ts'

requireGuest()
/** The tests, which the importer runs. The peers inherit the environment of that time. */
export const test = suite('vhost-user guest')
const demo = new DemoCluster()
const { machines } = VhostGuest

async function exportOn(peer: string, ...flags: string[]): Promise<string> {
  const command = ['export', 'create', 'vm0', '--vhost-user', ...flags]
  return (await demo.json<{ uri: string }>(peer, ...command)).uri
}

before(test, async () => {
  await demo.up('--no-volume')
  VhostGuest.prepare(demo.dir)
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
  await demo.json('p1', 'volume', 'create', 'vm0', '--size', '64MiB')
  await new VhostGuest(demo.dir, 'p1', await exportOn('p1')).keepsVerifying(64)
})

test.after(async () => {
  for (const machine of machines) await machine.kill()
  await demo.down()
})

test('the guest loses nothing in ten kills of the data process', async () => {
  for (let kill = 0; kill < 10; kill++) {
    process.kill(findProcesses(readDemo(demo.dir)!.peers[0]!).data!.pid, 'SIGKILL')
    await machines[0]!.keepsVerifying(64)
  }
})

test('it loses nothing while a snapshot is taken and merged', async () => {
  await demo.waitHealthy()
  await demo.json('p1', 'snapshot', 'create', 'vm0@s')
  await machines[0]!.keepsVerifying(64)
  await demo.json('p1', 'snapshot', 'delete', 'vm0@s', '--confirm', 'vm0@s')
  await demo.waitFor('the merge', ({ tasks }) => tasks.every(({ kind }) => kind !== 'merge'))
  await machines[0]!.keepsVerifying(64)
})

test('it sees growth, also from the time of a planned restart', async () => {
  await demo.json('p1', 'volume', 'resize', 'vm0', '96MiB')
  await machines[0]!.keepsVerifying(96)
  await demo.waitHealthy()
  await demo.act('stop', 'p1')
  const grow = () => demo.json('p2', 'volume', 'resize', 'vm0', '128MiB')
  await until('the growth without p1', async () => Boolean(await grow()))
  await demo.act('start', 'p1')
  await machines[0]!.keepsVerifying(128)
})

test('it migrates to another peer', async () => {
  await demo.waitHealthy()
  const [source, channel] = [machines[0]!, join(demo.dir, 'migration')]
  const socket = await exportOn('p2', '--handover-from', 'p1')
  const destination = new VhostGuest(demo.dir, 'p2', socket, '-incoming', `unix:${channel}`)
  assert.match(
    (await demo.shoal('p1', 'peer', 'ok-to-stop', 'p1', '--restart')).stdout,
    'migrating',
  )
  await until('the destination to listen', () => existsSync(channel))
  await source.migrateTo(channel)
  await destination.keepsVerifying(128)
  await source.kill()
  await demo.json('p1', 'export', 'delete', 'vm0')
  // Nine rounds revisit every slot that was written on the source.
  for (let step = 0; step < 3; step++) await destination.keepsVerifying(128)
  const show = () => apiOf(demo.peer('p2').server).call('volume.show', { params: { name: 'vm0' } })
  await until('the head to follow', async () => (await show()).head === 'p2')
})

test('it gets I/O errors after a takeover', async () => {
  await exportOn('p3', '--takeover')
  const output = () => readFileSync(join(demo.dir, 'console-p2'), 'utf8')
  await until('an error in the guest', () => output().includes('I/O error'))
})
