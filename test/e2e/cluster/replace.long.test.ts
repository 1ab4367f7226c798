// Replaces the peers of a cluster of two servers with `shoal peer replace`, under a verified load: a working
// one whose successor already has a disk, the leader, a dead one, and a reinstalled one that keeps its disk.
import { copyFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { peerPaths } from '../../../src/common/paths.ts'
import { before } from '../../helpers/before.ts'
import { ReconnectingLoad } from '../../helpers/clients/reconnecting-load.ts'
import { createVolume, exportAt, retry } from '../../helpers/cluster/api.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { until } from '../../helpers/until.ts'

const volumeBytes = 2 ** 23

requireRoot('a network namespace for each peer')
const test = suite('peer replace')
const options = { diskBytes: 96 * 2 ** 20, hasOwnPolicy: true, resyncBackoff: false }
const net = new NetCluster({ peers: 2, ...options })
const api = (name: string) => net.peer(name).api
let load: ReconnectingLoad

async function shoal(name: string, line: string): Promise<string> {
  const env = { SHOAL_SERVER: `unix:${peerPaths(net.peer(name).dir).apiSocket}` }
  const { code, stdout, stderr } = await runShoal(line.split(' '), { env })
  assert.is(code, 0, stderr)
  return stdout
}

async function joinPeer(name: string, through: string): Promise<void> {
  await net.join(await net.addPeer(name), net.peer(through))
}

function untilTask(at: string, id: string, text: RegExp): Promise<void> {
  return until(`${id} says ${text}`, async () =>
    text.test((await api(at).call('task.show', { params: { id } })).message ?? ''),
  )
}

/** Waits until only these peers are left, with two replicas in sync, and no task. */
async function expectOnly(...names: string[]): Promise<void> {
  const at = api(names[0]!)
  await until(`only ${names} are members`, async () => {
    const { peers, tasks } = await at.call('status.show')
    return (
      `${peers.map(peer => peer.name)}` === `${names}` && tasks.every(one => one.kind !== 'replace')
    )
  })
  await net.waitHealthy(hangGuardMs, names[0])
  const { copies, min_in_sync, follows_peers } = (await at.call('policy.list'))[0]!
  assert.equal([copies, min_in_sync, follows_peers], [2, 1, true])
  await load.waitForProgress()
}

async function killPeer(name: string, at: string): Promise<void> {
  await net.kill(name)
  const isDown = async () =>
    (await api(at).call('peer.show', { params: { name } })).state === 'down'
  await until(`${name} is down`, isDown)
}

before(test, async () => {
  await net.up()
  await net.waitHealthy(hangGuardMs)
  await retry(hangGuardMs, () => createVolume(api('p1'), 'db', volumeBytes))
  const { uri } = await exportAt(api('p2'), 'db', { limitMs: hangGuardMs })
  load = new ReconnectingLoad(uri, volumeBytes, 1)
  await load.waitForProgress()
})
test.after(() => net.down())

test('the only voter is replaced, although its successor has made the policy grow', async () => {
  await joinPeer('p3', 'p1')
  await net.addDisk(net.peer('p3'))
  await until(
    'three replicas',
    async () => (await api('p2').call('policy.list'))[0]!.min_in_sync === 2,
  )
  await createVolume(api('p1'), 'local', volumeBytes)
  await exportAt(api('p1'), 'local', { limitMs: hangGuardMs })
  assert.match(await shoal('p2', 'peer replace p1 p3 -n'), 'reduce policy default to 2 replicas')
  await shoal('p2', 'peer replace p1 p3 --confirm p1')
  await untilTask('p2', 'replace-p1', /volumes are in use on p1: local/)
  await net.kill('p1', 'control')
  await net.start('p1')
  await shoal('p1', 'volume release local')
  await expectOnly('p2', 'p3')
  await net.dropPeer('p1')
})

test('a dead peer is replaced without the wait for its return', async () => {
  await shoal('p2', 'cluster tie-breaker operator')
  await net.stop('p3')
  await killPeer('p3', 'p2')
  await joinPeer('p4', 'p2')
  await shoal('p2', 'peer replace p3 p4 --confirm p3')
  await untilTask('p2', 'replace-p3', /p4 has no disk/)
  const waiting = shoal('p4', 'peer replace p3 p4 --confirm p3 --wait')
  await net.addDisk(net.peer('p4'))
  assert.match(await waiting, 'p4 has replaced p3')
  await expectOnly('p2', 'p4')
})

test('the successor of a dead peer keeps its disk', async () => {
  await joinPeer('p5', 'p2')
  await until(
    'three voters',
    async () => (await api('p2').call('cluster.show')).voters.length === 3,
  )
  await killPeer('p4', 'p2')
  await shoal('p2', 'peer replace p4 p5 --confirm p4')
  const [from, to] = ['p4', 'p5'].map(name => join(peerPaths(net.peer(name).dir).diskDir, 'disk1'))
  const ids = async () => (await api('p2').call('disk.list')).map(disk => disk.id)
  const known = await ids()
  copyFileSync(from!, to!)
  await shoal('p5', `disk add ${to} --existing --confirm p4`)
  await expectOnly('p2', 'p5')
  assert.equal(await ids(), known)
})

test('all data is intact', async () => {
  console.log(`      ${await load.stop()}`)
})

test.run()
