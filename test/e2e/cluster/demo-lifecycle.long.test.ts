// Takes one `shoal demo` cluster through its life cycle: start, restarts, signals, an address
// change, the removal of a peer, and teardown. Each test continues from the previous one.
import { existsSync, rmSync } from 'node:fs'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { readDemo, writeDemo } from '../../../src/clients/demo/demo-file.ts'
import { findFreePorts } from '../../../src/clients/demo/free-port.ts'
import { poll } from '../../../src/common/clock.ts'
import { identifyProcess } from '../../../src/common/os/process-identity.ts'
import { peerPaths } from '../../../src/common/paths.ts'
import { systemRandom } from '../../../src/common/random.ts'
import { DemoCluster, type PeerInfo, tool } from '../../helpers/cluster/demo-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { runShoal } from '../../helpers/run-shoal.ts'
import { expectCleanShutdown } from '../../helpers/scenarios/daemon-shutdown.ts'

const test = suite('demo life cycle')
const demo = new DemoCluster()
test.after(() => demo.down())

test('up starts three peers with a usable volume', async () => {
  const up = await demo.up()
  assert.equal(
    up.peers.map(peer => [peer.name, peer.id]),
    [
      ['p1', 1],
      ['p2', 2],
      ['p3', 3],
    ],
  )
  assert.is(up.volume?.size, 2 ** 30)
  assert.match(up.volume?.uri ?? '', /^nbd\+unix:\/\/\/demo~\d+\?socket=/)
  assert.is((await demo.waitHealthy()).volumes.total, 1)
})

test('a second up changes nothing', async () => {
  const before = demo.peers
  const again = await demo.up()
  assert.equal(again.peers, before)
})

test('up reports the peer that it restarts, and waits until that peer is up', async () => {
  const up = () => runShoal(['demo', 'up', '--dir', demo.dir])
  await demo.act('kill', 'p3')
  const again = await up()
  assert.match(again.stderr, 'starting p3 in')
  assert.match(again.stdout, /^peers +3 of 3 up$/m)
  assert.not.match((await up()).stderr, 'starting')
  await demo.up()
})

test('every peer lists all peers as up', async () => {
  for (const name of ['p1', 'p2', 'p3']) {
    const peers = await demo.json<{ name: string; state: string }[]>(name, 'peer', 'list')
    assert.equal(
      peers.map(peer => [peer.name, peer.state]),
      [
        ['p1', 'up'],
        ['p2', 'up'],
        ['p3', 'up'],
      ],
    )
  }
})

test('upgrade does not raise the cluster level above what the peers support', async () => {
  const raised = await demo.json<{ was: number; level: number }>('p2', 'cluster', 'upgrade')
  assert.is(raised.level, raised.was)
})

test('status warns while a peer is stopped, and recovers when it starts', async () => {
  await demo.act('stop', 'p3')
  assert.is(demo.peer('p3').pid, null)
  assert.is(demo.peer('p3').data_pid, null)
  const warned = await demo.waitFor('a warning', status => status.health === 'warn')
  assert.ok(warned.reasons.length > 0)
  await demo.act('start', 'p3')
  await demo.waitHealthy()
})

for (const signal of ['SIGTERM', 'SIGINT'] as const) {
  test(`${signal} shuts the daemon and its data process down cleanly`, async () => {
    await expectCleanShutdown(demo, signal)
  })
}

test('a peer that restarts with new addresses is reached at them', async () => {
  await demo.act('stop', 'p3')
  const plan = readDemo(demo.dir)!
  const [data_port, gossip_port] = await findFreePorts(2, systemRandom)
  Object.assign(plan.peers[2]!, { data_port, gossip_port })
  writeDemo(plan)
  // The demo writes the configuration only if there is none.
  rmSync(peerPaths(demo.peer('p3').dir).config)
  await demo.act('start', 'p3')
  const updated = await poll(hangGuardMs, 200, async () => {
    const { addresses } = await demo.json<{ addresses: string[] }>('p1', 'peer', 'show', 'p3')
    return addresses.join() === `127.0.0.1:${data_port},127.0.0.1:${gossip_port}` || undefined
  })
  assert.ok(updated)
  await demo.waitHealthy()
})

test('a data process leaves cleanly on SIGTERM, even without its control process', async () => {
  const { pid, data_pid } = demo.peer('p3')
  const left = async () =>
    (await demo.json<{ code: string }[]>('p1', 'event', 'list')).filter(
      one => one.code === 'peer_left',
    ).length
  const before = await left()
  process.kill(pid!, 'SIGKILL')
  process.kill(data_pid!, 'SIGTERM')
  assert.ok(await poll(hangGuardMs, 200, async () => (await left()) > before || undefined))
  await demo.act('start', 'p3')
  await demo.waitHealthy()
})

test('a peer serves its exports as soon as start returns', async () => {
  await demo.act('stop', 'p1')
  await demo.act('start', 'p1')
  assert.is((await tool('nbdinfo', '--size', demo.uri)).trim(), String(2 ** 30))
})

test('up does not restart a removed peer, and can add a replacement', async () => {
  await demo.act('kill', 'p3')
  await demo.json('p1', 'peer', 'remove', 'p3', '--allow-degraded', '--confirm', 'p3')
  const shown = async (...args: string[]) =>
    (await demo.up(...args)).peers.map(({ name, pid, removed }) => [name, pid !== null, removed])
  const left = [
    ['p1', true, false],
    ['p2', true, false],
    ['p3', false, true],
  ]
  assert.equal(await shown(), left)
  assert.equal(await shown('--peers', '3'), [...left, ['p4', true, false]])
  // After a full restart, membership is unknown until a leader has been elected.
  await runShoal(['demo', 'down', '--keep', '--dir', demo.dir])
  assert.equal(await shown(), [...left, ['p4', true, false]])
})

test('down stops every process and removes the directory', async () => {
  const status = await runShoal(['demo', 'status', '--dir', demo.dir, '--json'])
  const peers = (JSON.parse(status.stdout) as { peers: PeerInfo[] }).peers
  const pids = peers.flatMap(peer => [peer.pid, peer.data_pid]).filter(pid => pid !== null)
  assert.is(pids.filter(pid => identifyProcess(pid)).length, 6)
  await runShoal(['demo', 'down', '--dir', demo.dir])
  assert.equal(
    pids.filter(pid => identifyProcess(pid)),
    [],
  )
  assert.not(existsSync(demo.dir))
})

test.run()
