// Paths fail in a cluster whose first peer runs the old version, as during a rolling upgrade
// (docs/internals/paths.md). test/helpers/cluster/versions.ts describes how to select an earlier release
// as that version. The clients are on the two upgraded peers.
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { oldVersion } from '../../helpers/cluster/versions.ts'
import { LinkFaults } from '../../helpers/faults/links.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { PartitionHarness } from '../../helpers/scenarios/partition-harness.ts'
import { until } from '../../helpers/until.ts'

requireRoot('a network namespace for each peer')
const test = suite('paths beside an old peer')
const programs = { p1: join(oldVersion(), 'bin/shoal') }
// The long lease keeps a loaded machine from causing an eviction.
const net = new NetCluster({ peers: 3, networks: 2, diskBytes: 2 ** 26, lease: '20s', programs })
const harness = new PartitionHarness(net)
const faults = new LinkFaults(net)
const api = () => net.peer('p2').api
before(test, async () => {
  await net.up()
  for (const volume of ['v0', 'v1']) await harness.addClient(volume, hangGuardMs)
  await net.waitHealthy(hangGuardMs)
  for (const [index, client] of harness.clients.entries()) client.start(index + 1)
  await waitForPaths('10.77.0.1 active, 10.78.0.1 active')
})
test.after(() => net.down())

/** Waits until the paths from p2 to the old peer have these states. */
function waitForPaths(wanted: string): Promise<void> {
  return until(wanted, async () => {
    const links = await api().call('network.links')
    const own = links.filter(link => link.from === 'p2' && link.to === 'p1')
    assert.is(own.map(link => `${link.remote ?? link.relay} ${link.state}`).join(', '), wanted)
    return true
  })
}

/** Injects a fault, and checks that the clients continue on `paths` with all replicas. */
async function survives(inject: () => void, paths: string): Promise<void> {
  const { map_epoch } = await api().call('cluster.show')
  for (const client of harness.clients) client.longestStallMs = 0
  inject()
  await waitForPaths(paths)
  await harness.waitForReplies(100)
  console.log(`      stalls of ${harness.clients.map(client => client.longestStallMs)} ms`)
  assert.is((await api().call('cluster.show')).map_epoch, map_epoch, 'a replica was evicted')
}

test('connections to the old peer move to the second switch', () =>
  survives(() => faults.failSwitch(0), '10.77.0.1 down, 10.78.0.1 active'))

test('the old peer accepts connections through a relay', () =>
  survives(() => net.cutBoth('p1', 'p2'), '10.77.0.1 down, 10.78.0.1 down, p3 active'))

test('the connections return, and no write was lost', async () => {
  await survives(() => faults.repair(), '10.77.0.1 active, 10.78.0.1 active')
  await net.waitHealthy(hangGuardMs)
  await Promise.all(harness.clients.map(client => client.stop()))
  await harness.history.expectLinearizable()
})

test.run()
