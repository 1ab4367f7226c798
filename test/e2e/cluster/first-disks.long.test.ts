// Builds a cluster with one command per peer, and checks that the default policy protects the data
// that was written while there was only one.
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { apiOf, killPeer } from '../../../src/clients/demo/peer-process.ts'
import { type DemoPeer, serverOf } from '../../../src/clients/demo/plan.ts'
import { poll } from '../../../src/common/clock.ts'
import { exportAt } from '../../helpers/cluster/api.ts'
import { DemoCluster, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { runShoal } from '../../helpers/run-shoal.ts'

const test = suite('first disks')
const peers = new DemoCluster()
test.after(() => peers.down())

async function shoal(peer: DemoPeer, line: string, code = 0, input = ''): Promise<string> {
  const result = await runShoal([...line.split(' '), '--server', serverOf(peer)], { input })
  assert.is(result.code, code, result.stderr)
  return code === 0 ? result.stdout : result.stderr
}

test('a volume created on one peer survives that peer after two more have joined', async () => {
  const [p1, p2, p3] = [
    await peers.startNonMember('p1'),
    await peers.startNonMember('p2'),
    await peers.startNonMember('p3'),
  ]
  const disk = (peer: DemoPeer) => `--disk ${join(peer.dir, 'disk')} --disk-size 256MiB`
  const used = join(p1.dir, 'used')
  await tool('mkfs.ext4', '-q', used, '64M')
  assert.match(await shoal(p1, `cluster init --disk ${used}`, 5), 'nothing was changed')
  rmSync(used)
  assert.is(JSON.parse(await shoal(p1, `cluster init ${disk(p1)} --json`)).disks.length, 1)
  assert.match(await shoal(p1, 'policy list'), 'default')
  await shoal(p1, 'volume create db --size 64MiB')
  const { uri } = await exportAt(apiOf(p1), 'db', { limitMs: hangGuardMs })
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x5a 0 32M', uri)
  for (const peer of [p2, p3]) {
    const token = await shoal(p1, 'cluster token')
    assert.match(await shoal(peer, 'cluster join --disk /dev/none', 3, token), 'does not exist')
    await shoal(peer, `cluster join ${disk(peer)}`, 0, token)
    await tool('qemu-io', '-f', 'raw', '-c', 'write -P 0x5b 32M 8M', uri)
  }
  const isProtected = async () => {
    const { copies, min_in_sync, state } = (await apiOf(p2).call('policy.list'))[0]!
    const { voters } = await apiOf(p2).call('cluster.show')
    return `${copies} ${min_in_sync} ${state} ${voters.length}` === '3 2 ok 3' || undefined
  }
  assert.ok(await poll(hangGuardMs, 200, isProtected))
  await killPeer(p1)
  const moved = await exportAt(apiOf(p2), 'db', { takeover: true, limitMs: hangGuardMs })
  const reads = ['-c', 'read -P 0x5a 0 32M', '-c', 'read -P 0x5b 32M 8M']
  await tool('qemu-io', '-f', 'raw', ...reads, moved.uri)
})

test('a single server gets two replicas with its second disk', async () => {
  const solo = await peers.startNonMember('solo')
  await shoal(solo, `cluster init --disk ${join(solo.dir, 'a')} --disk-size 96MiB`)
  await shoal(solo, 'volume create db --size 16MiB')
  assert.match(await shoal(solo, 'status --details'), 'single_replica')
  await shoal(solo, `disk add ${join(solo.dir, 'b')} --size 96MiB`)
  const isMirrored = async () => {
    const { copies, failure_domain, state } = (await apiOf(solo).call('policy.list'))[0]!
    return `${copies} ${failure_domain} ${state}` === '2 disk ok' || undefined
  }
  assert.ok(await poll(hangGuardMs, 200, isMirrored))
  assert.not.match(await shoal(solo, 'status --details'), 'single_replica')
})

test('the error for a disk with a store explains how to keep its data', async () => {
  const old = await peers.startNonMember('old')
  const disk = join(old.dir, 'disk')
  await shoal(old, `cluster init --disk ${disk} --disk-size 96MiB`)
  const token = await shoal(old, 'cluster token')
  await killPeer(old)
  const reinstalled = await peers.startNonMember('old', 'reinstalled')
  const onJoin = await shoal(reinstalled, `cluster join --disk ${disk}`, 5, token)
  const onInit = await shoal(reinstalled, `cluster init --disk ${disk}`, 5)
  for (const refusal of [onJoin, onInit])
    assert.match(refusal, /next: .*join without --disk.*--existing.*cluster recover.*--wipe/)
})

test.run()
