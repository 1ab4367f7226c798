// Runs two cases of the partition matrix. partitions.long.test.ts runs all of them.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { partitions } from '../../helpers/faults/partitions.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { PartitionHarness, steady } from '../../helpers/scenarios/partition-harness.ts'

const partitionMs = 3_500
const failoverMs = 1_500

requireRoot('a network namespace for each peer')
const test = suite('partitions')
const net = new NetCluster({ peers: 3 })
const harness = new PartitionHarness(net)
before(test, async () => {
  await net.up()
  await harness.addClient('v0', failoverMs)
  await net.waitHealthy(60_000)
})
test.after(() => net.down())

for (const name of ['head isolated', 'link between head and one member cut']) {
  test(name, async () => {
    const partition = partitions.find(one => one.name === name)!
    // One client must stay at the head until the head reports the unreachable member.
    if (partition.out) await harness.addClient(`v${harness.clients.length}`, 60_000)
    const { operations } = await harness.runCase(partition, steady, partitionMs)
    assert.ok(operations > 200)
  })
}

test.run()
