// The only port of one peer fails again and again (docs/decisions/0087). After the first outages, that
// peer must stay out of the in-sync sets until the port is steady, and no other peer may be evicted.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ClusterState } from '../../../src/data/state.ts'
import { askData } from '../../helpers/cluster/data-socket.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { PartitionHarness } from '../../helpers/scenarios/partition-harness.ts'
import { sleep } from '../../helpers/sleep.ts'

const outageMs = 3_000
const outagesMax = 12

requireRoot('a network namespace for each peer')
const test = suite('a bad port')
// Without the reconciler's backoff, only the exclusion keeps the peer out.
const net = new NetCluster({ peers: 3, diskBytes: 64 * 2 ** 20, resyncBackoff: false })
const harness = new PartitionHarness(net)
test.after(() => net.down())

test('a peer whose port keeps failing is excluded, and readmitted when it is steady', async () => {
  await net.up()
  await harness.addClient('v0', hangGuardMs)
  await net.waitHealthy(hangGuardMs)
  const leader = await net.leader()
  const [victim, user] = net.names.filter(name => name !== leader) as [string, string]
  const { api, dir } = net.peer(leader)
  const client = harness.clients[0]!
  client.start(net.names.indexOf(user))
  const fail = async () => {
    await client.waitForReplies(20, hangGuardMs)
    client.longestStallMs = 0
    net.split([victim], [leader, user])
    await sleep(outageMs)
    net.heal()
    await sleep(outageMs)
    console.log(`      a stall of ${client.longestStallMs} ms`)
  }
  const isExcluded = async () =>
    (await api.call('event.list')).some(event => event.code === 'peer_excluded')
  for (let outages = 0; !(await isExcluded()); outages++) {
    assert.ok(outages < outagesMax, 'the peer is not excluded')
    await fail()
  }
  // The map epoch would not do, because the peer may still be marked down and up.
  const pgs = async () =>
    (await askData<ClusterState>(dir, 'state.get')).policies.flatMap(policy => policy.pgs)
  const before = await pgs()
  for (let outages = 0; outages < 3; outages++) await fail()
  assert.equal(await pgs(), before, 'the in-sync sets or their epochs have changed')
  assert.equal(await net.outOfSync('v0', leader), [victim])
  await net.waitHealthy(hangGuardMs, leader)
  await client.stop()
  await harness.history.expectLinearizable()
})

test.run()
