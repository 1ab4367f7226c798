// A client with many I/O threads closes its connections to the disks once its volumes are idle. It must
// connect again on demand, also to a peer that has restarted unnoticed.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { waitUntilSettled } from '../../helpers/cluster/large-cluster.ts'
import { WideClient } from '../../helpers/cluster/wide-client.ts'
import { hangGuardMs } from '../../helpers/hang-guard.ts'

const [threads, peers, disksPerPeer] = [6, 3, 2]
const connections = threads * peers * disksPerPeer
const idleMs = 70_000
const test = suite('idle connections')
const demo = new DemoCluster()
const client = new WideClient(demo, threads)

before(test, async () => {
  await demo.up('--disks', `${disksPerPeer}`, '--disk-size', '128MiB', '--no-volume')
  await client.join()
  await waitUntilSettled(demo)
})
test.after(() => client.stop().finally(() => demo.down()))

test('they are opened on demand and closed when idle, and the next request opens them again', async () => {
  const unused = client.sockets()
  await client.attach()
  // The threads share the connections for their takeovers.
  assert.ok(client.sockets() < unused + connections / 2, `${client.sockets()} after ${unused}`)
  await client.useAll('write -P 1')
  const open = client.sockets()
  assert.ok(open > connections, `${open} sockets`)
  // Beside those to the disks, the peer may have opened a few for other purposes.
  const areClosed = () => client.sockets() < open - connections + 2 * peers || undefined
  assert.ok(await poll(idleMs + hangGuardMs, 1_000, areClosed), `${client.sockets()} of ${open}`)

  await demo.killAtOnce('p3')
  await demo.act('start', 'p3')
  for (const command of ['read -P 1', 'write -P 2', 'read -P 2']) await client.useAll(command)
  await waitUntilSettled(demo)
})

test('a takeover on shared connections completes although a peer is down', async () => {
  await client.stop()
  await demo.killAtOnce('p3')
  await client.restart()
  await client.waitUntilServed()
  for (const command of ['read -P 2', 'write -P 3']) await client.useAll(command)
})

test.run()
