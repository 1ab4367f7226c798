// Heads that lose most voters and keep their members, at several moments.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { momentsOf } from '../../helpers/faults/partition-phases.ts'
import { fromVoters } from '../../helpers/faults/partitions.ts'
import { PartitionBench } from '../../helpers/scenarios/partition-harness.ts'

const brokenMs = 8_000

const cut = suite('voters cut off, at any moment')
// All of them vote, and most of them have no disk.
const net = new NetCluster({ peers: 5, diskless: ['p2', 'p3', 'p4'], holdsBack: false })
const bench = new PartitionBench(net)
before(cut, async () => {
  await net.up()
  // Where copies can go when the other one drains.
  await net.addDisk(net.peer('p5'), 'disk2')
  await bench.addUser('v0')
  await net.waitHealthy(180_000)
})
cut.after(() => net.down())

for (const moment of Object.values(momentsOf(bench)))
  for (const partition of fromVoters)
    cut(`${partition.name}, ${moment.name}`, async () => {
      await bench.cell(partition, moment, brokenMs)
    })

cut.run()
