// Two peers with disks, and a witness: either of the two may die, and the other one goes on alone.
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { needRoot } from '../../helpers/require-root.ts'
import { PartitionBench } from '../../helpers/scenarios/partition-harness.ts'

const limitMs = 60_000

needRoot('a network namespace for each peer')
const witness = suite('two peers and a witness')
const net = new NetCluster({ peers: 3, diskless: ['p3'], witness: 'p3' })
const bench = new PartitionBench(net, () => net.peers.slice(0, 2))
before(witness, async () => {
  await net.up()
  await bench.addUser('v0', 3_000)
  await net.waitHealthy(limitMs)
})
witness.after(() => net.down())

witness('each of the two dies in turn under its user, and nothing is lost', async () => {
  const [user] = bench.users
  user!.start(0)
  for (const name of ['p1', 'p2']) {
    await bench.untilAnswered(100)
    await net.kill(name)
    await bench.untilAnswered(200)
    await net.start(name)
    await net.waitHealthy(limitMs, 'p3')
  }
  await user!.stop()
  await bench.history.expectLinearizable()
})

witness.run()
