// Every shape of a broken network, for long, with a user on each peer who stays there, as a mounted
// file system does. Nobody may wait unless the status of that very peer says that something is wrong.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { partitions } from '../../helpers/faults/partitions.ts'
import { PartitionBench } from '../../helpers/scenarios/partition-harness.ts'
import { sleep } from '../../helpers/sleep.ts'

const limitMs = 180_000
/** Beyond all patience of the leader (`engine/src/insync/eviction.rs`). */
const judgedMs = 20_000
const lookMs = 5_000
const patienceMs = 600_000

const lasting = suite('lasting partitions')
const net = new NetCluster({ peers: 4 })
const bench = new PartitionBench(net)
before(lasting, async () => {
  await net.up()
  for (const at of net.names.keys()) await bench.addUser(`v${at}`, patienceMs)
  await net.waitHealthy(limitMs)
})
lasting.after(() => net.down())

for (const partition of partitions) {
  lasting(partition.name, async () => {
    const head = partition.headLeads ? await net.leader() : net.names[0]!
    const others = net.names.filter(name => name !== head)
    for (const [at, user] of bench.users.entries()) user.start(at)
    await bench.untilAnswered(100)
    partition.cut(net, head, others)
    await sleep(judgedMs)
    const seen = await Promise.all(net.names.map(look)).finally(() => net.heal())
    console.log(`      ${partition.name}: ${seen.map(one => one.text).join('; ')}`)
    await bench.untilAnswered(100)
    await net.waitHealthy(limitMs)
    await Promise.all(bench.users.map(user => user.stop()))
    await bench.history.expectLinearizable()
    for (const one of seen) assert.not(one.waitsUntold, one.text)
  })
}

async function look(name: string, at: number): Promise<{ text: string; waitsUntold: boolean }> {
  const user = bench.users[at]!
  const { answered } = user
  await sleep(lookMs)
  if (user.answered > answered) return { text: `${name} goes on`, waitsUntold: false }
  const { health, reasons } = await net.peer(name).api.call('status.show')
  const codes = [...new Set(reasons.map(reason => reason.code))].join(', ')
  return { text: `${name} waits, ${health} (${codes})`, waitsUntold: health !== 'error' }
}

lasting.run()
