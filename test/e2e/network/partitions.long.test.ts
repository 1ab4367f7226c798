// The partition matrix: applies every partition during every phase of activity, and checks that the
// clients' history is linearizable. The peers run in network namespaces, which needs root.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { phasesOf } from '../../helpers/faults/partition-phases.ts'
import { partitions } from '../../helpers/faults/partitions.ts'
import { PartitionHarness } from '../../helpers/scenarios/partition-harness.ts'
import { sampled } from '../../helpers/size.ts'

const limitMs = 180_000
const partitionMs = 8_000
/** Selects the cases whose names contain this text, for example `SHOAL_ONLY=resync`. */
const only = process.env.SHOAL_ONLY ?? ''

const test = suite('partition matrix')
const net = new NetCluster({ peers: 4, resyncBackoff: false })
const harness = new PartitionHarness(net)
before(test, async () => {
  await net.up()
  await harness.addClient('v0')
  await harness.addClient('v1')
  await net.waitHealthy(limitMs)
})
test.after(() => net.down())

const phases = Object.values(phasesOf(harness))
// The short form applies each partition in one phase.
for (const [row, phase] of phases.entries()) {
  for (const partition of sampled(partitions, phases.length, row)) {
    const name = `${partition.name}, ${phase.name}`
    if (name.includes(only))
      test(name, async () => void (await harness.runCase(partition, phase, partitionMs)))
  }
}

test.run()
