// Two cells of the partition matrix (partitions.long.test.ts has them all).
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { partitions } from '../../helpers/faults/partitions.ts'
import { needRoot } from '../../helpers/require-root.ts'
import { PartitionBench, steady } from '../../helpers/scenarios/partition-harness.ts'

const brokenMs = 3_500
const patienceMs = 1_500

needRoot('a network namespace for each peer')
const short = suite('partitions')
const net = new NetCluster({ peers: 3 })
const bench = new PartitionBench(net)
before(short, async () => {
  await net.up()
  await bench.addUser('v0', patienceMs)
  await net.waitHealthy(60_000)
})
short.after(() => net.down())

for (const name of ["the head's peer is alone", 'head from one member, both ways']) {
  short(name, async () => {
    const partition = partitions.find(one => one.name === name)!
    // Somebody has to stay with the head until it complains.
    if (partition.out) await bench.addUser(`v${bench.users.length}`, 60_000)
    const { operations } = await bench.cell(partition, steady, brokenMs)
    assert.ok(operations > 200)
  })
}

short.run()
