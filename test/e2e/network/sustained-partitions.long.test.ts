// Holds each partition for a long time, with a client on every peer that never fails over, like a
// mounted file system. A client may be blocked only if the status of its own peer reports an error.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { partitions } from '../../helpers/faults/partitions.ts'
import { PartitionHarness } from '../../helpers/scenarios/partition-harness.ts'
import { sampled } from '../../helpers/size.ts'
import { sleep } from '../../helpers/sleep.ts'

const limitMs = 180_000
/** Longer than all of the leader's eviction timeouts (`engine/src/insync/eviction.rs`). */
const evictionSettledMs = 20_000
const observeMs = 5_000
const failoverMs = 600_000

const test = suite('sustained partitions')
const net = new NetCluster({ peers: 4 })
const harness = new PartitionHarness(net)
before(test, async () => {
  await net.up()
  for (const at of net.names.keys()) await harness.addClient(`v${at}`, failoverMs)
  await net.waitHealthy(limitMs)
})
test.after(() => net.down())

for (const partition of sampled(partitions, 3)) {
  test(partition.name, async () => {
    const head = partition.headLeads ? await net.leader() : net.names[0]!
    const others = net.names.filter(name => name !== head)
    for (const [at, client] of harness.clients.entries()) client.start(at)
    await harness.waitForReplies(100)
    partition.cut(net, head, others)
    await sleep(evictionSettledMs)
    const seen = await Promise.all(net.names.map(observe)).finally(() => net.heal())
    console.log(`      ${partition.name}: ${seen.map(one => one.text).join('; ')}`)
    await harness.waitForReplies(100)
    await net.waitHealthy(limitMs)
    await Promise.all(harness.clients.map(client => client.stop()))
    await harness.history.expectLinearizable()
    for (const one of seen) assert.not(one.isSilentlyBlocked, one.text)
  })
}

async function observe(
  name: string,
  at: number,
): Promise<{ text: string; isSilentlyBlocked: boolean }> {
  const client = harness.clients[at]!
  const { replies } = client
  await sleep(observeMs)
  if (client.replies > replies) return { text: `${name} makes progress`, isSilentlyBlocked: false }
  const { health, reasons } = await net.peer(name).api.call('status.show')
  const codes = [...new Set(reasons.map(reason => reason.code))].join(', ')
  return { text: `${name} is blocked, ${health} (${codes})`, isSilentlyBlocked: health !== 'error' }
}

test.run()
