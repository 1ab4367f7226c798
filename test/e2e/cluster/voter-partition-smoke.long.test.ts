// Most voters are out of reach of a head that has its members: I/O outlives the voters
// (voters-cut.long.test.ts has more moments).
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { fromVoters } from '../../helpers/faults/partitions.ts'
import { needRoot } from '../../helpers/require-root.ts'
import { PartitionBench, steady } from '../../helpers/scenarios/partition-harness.ts'
import { sleep } from '../../helpers/sleep.ts'

/** Several leases. */
const brokenMs = 10_000
const limitMs = 60_000

needRoot('a network namespace for each peer')
const cut = suite('voters cut off')
// All of them vote, and most of them have no disk.
const net = new NetCluster({ peers: 5, diskless: ['p2', 'p3', 'p4'] })
const bench = new PartitionBench(net)
before(cut, async () => {
  await net.up()
  await bench.addUser('v0', 30_000)
  await net.waitHealthy(limitMs)
})
cut.after(() => net.down())

const [, partition] = fromVoters
cut(`${partition!.name}: I/O goes on where it is`, async () => {
  const [user] = bench.users
  const { moves } = user!
  await Promise.all([bench.cell(partition!, steady, brokenMs), untilLeaderless()])
  assert.is(user!.moves, moves)
})

/** Nobody decides anything where the head is, and its peer says so. */
async function untilLeaderless(): Promise<void> {
  const { api } = net.peer('p1')
  const ask = async () => (await api.call('status.show')).reasons.map(reason => reason.code)
  for (const end = Date.now() + limitMs; !(await ask()).includes('no_leader'); await sleep(100))
    if (Date.now() > end) throw new Error('p1 hears a leader all the time')
}

cut.run()
