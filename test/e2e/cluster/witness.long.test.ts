// In a cluster of two peers with disks and a witness, either of the two may fail and the other
// continues alone.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { PartitionHarness } from '../../helpers/scenarios/partition-harness.ts'

const limitMs = 60_000

requireRoot('a network namespace for each peer')
const test = suite('two peers and a witness')
const net = new NetCluster({ peers: 3, diskless: ['p3'], witness: 'p3' })
const harness = new PartitionHarness(net, () => net.peers.slice(0, 2))
before(test, async () => {
  await net.up()
  await harness.addClient('v0', 3_000)
  await net.waitHealthy(limitMs)
})
test.after(() => net.down())

test('each data peer is killed in turn while it serves the client, without data loss', async () => {
  const [client] = harness.clients
  client!.start(0)
  for (const name of ['p1', 'p2']) {
    await harness.waitForReplies(100)
    await net.kill(name)
    await harness.waitForReplies(200)
    await net.start(name)
    await net.waitHealthy(limitMs, 'p3')
  }
  await client!.stop()
  await harness.history.expectLinearizable()
})

test.run()
