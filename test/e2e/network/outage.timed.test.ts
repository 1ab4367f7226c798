// The whole network fails for a minute, as when a switch reboots. I/O must resume soon afterwards,
// without waiting for TCP retransmissions, whose backoff has reached a minute by then.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { PartitionHarness } from '../../helpers/scenarios/partition-harness.ts'
import { sleep } from '../../helpers/sleep.ts'

const partitionMs = 60_000
const backMs = 15_000

const test = suite('network outage')
const net = new NetCluster({ peers: 3 })
const harness = new PartitionHarness(net)
before(test, async () => {
  await net.up()
  await harness.addClient('v0')
  await net.waitHealthy(60_000)
})
test.after(() => net.down())

test('I/O resumes promptly after an outage of one minute', async () => {
  const [client] = harness.clients
  client!.start(0)
  await harness.waitForReplies(100)
  for (const pair of ['p1 p2', 'p1 p3', 'p2 p3'])
    net.cutBoth(...(pair.split(' ') as [string, string]))
  await sleep(partitionMs)
  net.heal()
  const healedMs = Date.now()
  await harness.waitForReplies(100)
  const backAfterMs = Date.now() - healedMs
  await net.waitHealthy(60_000)
  console.log(`      I/O after ${backAfterMs} ms, healthy after ${Date.now() - healedMs} ms`)
  await client!.stop()
  await harness.history.expectLinearizable()
  assert.ok(backAfterMs < backMs, `I/O resumed only after ${backAfterMs} ms`)
})

test.run()
