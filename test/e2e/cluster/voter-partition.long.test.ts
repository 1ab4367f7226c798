// Cuts a head off from most voters, but not from its members, during each phase of activity.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { phasesOf } from '../../helpers/faults/partition-phases.ts'
import { fromVoters } from '../../helpers/faults/partitions.ts'
import { PartitionHarness } from '../../helpers/scenarios/partition-harness.ts'
import { sampled } from '../../helpers/size.ts'
import { until } from '../../helpers/until.ts'

const partitionMs = 8_000

const test = suite('voters cut off in every phase')
// All five peers vote, and three of them have no disk.
const net = new NetCluster({ peers: 5, diskless: ['p2', 'p3', 'p4'], resyncBackoff: false })
const harness = new PartitionHarness(net)
before(test, async () => {
  await net.up()
  // A spare disk receives the replicas when the first disk of p5 is drained.
  await net.addDisk(net.peer('p5'), 'disk2')
  await harness.addClient('v0')
  await until('the move to the spare disk', hasMovedToSpare)
  await net.waitHealthy(180_000)
})
test.after(() => net.down())

/** A replica that is still moving there would count as one that has gone out of sync. */
async function hasMovedToSpare(): Promise<boolean> {
  const { api } = net.peer('p1')
  const spare = (await api.call('disk.list')).find(disk => disk.path.endsWith('disk2'))!
  const { groups } = await api.call('volume.layout', { params: { name: 'v0' } })
  const { tasks } = await api.call('status.show')
  return tasks.length === 0 && groups.some(group => group.in_sync.includes(spare.id))
}

for (const [row, phase] of Object.values(phasesOf(harness)).entries())
  for (const partition of sampled(fromVoters, 2, row))
    test(`${partition.name}, ${phase.name}`, async () => {
      await harness.runCase(partition, phase, partitionMs)
    })

test.run()
