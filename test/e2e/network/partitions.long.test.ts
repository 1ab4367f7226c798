// The partition matrix: every shape of a broken network at every kind of moment, under users whose
// history another author's checker judges. Peers in network namespaces; needs root.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { momentsOf } from '../../helpers/faults/partition-phases.ts'
import { partitions } from '../../helpers/faults/partitions.ts'
import { PartitionBench } from '../../helpers/scenarios/partition-harness.ts'

const limitMs = 180_000
const brokenMs = 8_000
/** A part of the matrix alone: `SHOAL_ONLY=resync`. */
const only = process.env.SHOAL_ONLY ?? ''

const matrix = suite('partition matrix')
const net = new NetCluster({ peers: 4, holdsBack: false })
const bench = new PartitionBench(net)
before(matrix, async () => {
  await net.up()
  await bench.addUser('v0')
  await bench.addUser('v1')
  await net.waitHealthy(limitMs)
})
matrix.after(() => net.down())

for (const moment of Object.values(momentsOf(bench))) {
  for (const partition of partitions) {
    const name = `${partition.name}, ${moment.name}`
    if (name.includes(only))
      matrix(name, async () => void (await bench.cell(partition, moment, brokenMs)))
  }
}

matrix.run()
