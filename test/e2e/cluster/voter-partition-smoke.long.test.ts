// Cuts a head and its members off from most voters. I/O must continue without a quorum.
// voter-partition.long.test.ts does the same during other phases.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { fromVoters } from '../../helpers/faults/partitions.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { PartitionHarness, steady } from '../../helpers/scenarios/partition-harness.ts'
import { sleep } from '../../helpers/sleep.ts'

/** Several leases. */
const partitionMs = 10_000
const limitMs = 60_000

requireRoot('a network namespace for each peer')
const test = suite('voters cut off')
// All five peers vote, and three of them have no disk.
const net = new NetCluster({ peers: 5, diskless: ['p2', 'p3', 'p4'] })
const harness = new PartitionHarness(net)
before(test, async () => {
  await net.up()
  await harness.addClient('v0', 30_000)
  await net.waitHealthy(limitMs)
})
test.after(() => net.down())

const [, partition] = fromVoters
test(`${partition!.name}: I/O continues without a failover`, async () => {
  const [client] = harness.clients
  const { failovers } = client!
  await Promise.all([harness.runCase(partition!, steady, partitionMs), untilLeaderless()])
  assert.is(client!.failovers, failovers)
})

/** Waits until the head's peer reports that it has no leader. */
async function untilLeaderless(): Promise<void> {
  const { api } = net.peer('p1')
  const reasonCodes = async () => (await api.call('status.show')).reasons.map(reason => reason.code)
  for (
    const end = Date.now() + limitMs;
    !(await reasonCodes()).includes('no_leader');
    await sleep(100)
  )
    if (Date.now() > end) throw new Error('p1 never lost its leader')
}

test.run()
