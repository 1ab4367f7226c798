// Stops a cluster of two peers and a witness, one machine after the other and with `cluster stop`. Either
// peer must then serve the volume without the other, as it does after a power failure.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { findProcesses, startPeer, stopPeer } from '../../../src/clients/demo/peer-process.ts'
import type { DemoPeer } from '../../../src/clients/demo/plan.ts'
import { identifyProcess } from '../../../src/common/os/process-identity.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { apiOf } from '../../helpers/cluster/api.ts'
import { DemoCluster, fio, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { sleep } from '../../helpers/sleep.ts'
import { until } from '../../helpers/until.ts'

const test = suite('power off')
const demo = new DemoCluster()
let witness: DemoPeer

before(test, async () => {
  await demo.up('--peers', '2', '--disk-size', '256MiB')
  witness = await demo.startNonMember('w', 'w', true)
  const { token } = await demo.json<{ token: string }>('p1', 'cluster', 'token')
  const env = { SHOAL_SERVER: `unix:${peerPaths(witness.dir).apiSocket}` }
  assert.is((await runShoal(['cluster', 'join', token, '--witness'], { env })).code, 0)
  await demo.waitForCluster('three voters', 'p1', cluster => cluster.may_fail === 1)
})
test.after(() => demo.down())

/** Starts all but p1, reads the pattern on p2, and then lets p1 return and serve the volume again. */
async function expectServedByP2(pattern: number): Promise<void> {
  await Promise.all([startPeer(witness, hangGuardMs), demo.act('start', 'p2')])
  const isP1Down = ({ reasons }: { reasons: { code: string }[] }) =>
    reasons.some(one => one.code === 'peer_down') && reasons.every(one => one.code !== 'no_leader')
  await demo.waitFor('a leader without p1', isP1Down, hangGuardMs, 'p2')
  const { out_of_sync } = await apiOf(demo.peer('p2').server).call('peer.show', {
    params: { name: 'p2' },
  })
  assert.is(out_of_sync, 0)
  const { uri } = await demo.json<{ uri: string }>(
    'p2',
    'export',
    'create',
    'demo',
    '--nbd',
    '--takeover',
  )
  assert.not.match(
    await tool('qemu-io', '-f', 'raw', '-c', `read -P ${pattern} 0 8M`, uri),
    /failed/,
  )
  await demo.json('p2', 'export', 'delete', 'demo')
  await demo.act('start', 'p1')
  await demo.waitHealthy()
  demo.uri = (await demo.json<{ uri: string }>('p1', 'export', 'create', 'demo', '--nbd')).uri
}

test('the peer that was stopped first serves an idle volume alone', async () => {
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 1 0 8M', demo.uri)
  await demo.waitForFold()
  await sleep(3_000)
  await demo.act('stop', 'p2')
  await demo.act('stop', 'p1')
  await stopPeer(witness)
  await expectServedByP2(1)
})

test('cluster stop under load keeps both replicas in sync', async () => {
  await tool('qemu-io', '-f', 'raw', '-c', 'write -P 2 0 8M', demo.uri)
  const more = ['--offset=8M', '--size=8M', '--bs=16k', '--iodepth=4', '--loops=100000']
  const load = fio({ uri: demo.uri, rw: 'randwrite', more }).catch(String)
  const listed = await demo.json<{ volumes: string[] }[]>('p2', 'cluster', 'stop', '--dry-run')
  assert.equal(
    listed.map(one => one.volumes),
    [[], ['demo'], []],
  )
  assert.is.not((await demo.shoal('p2', 'cluster', 'stop', '--yes')).code, 0)
  await demo.json('p2', 'cluster', 'stop', '--confirm', 'demo')
  assert.not.match(await load, /verify: bad|verify failed/)
  const pids = demo.peers.flatMap(peer => [peer.pid!, peer.data_pid!])
  await until(
    'all peers to exit',
    () => !pids.some(identifyProcess) && !findProcesses(witness).control,
  )
  await expectServedByP2(2)
})

test.run()
