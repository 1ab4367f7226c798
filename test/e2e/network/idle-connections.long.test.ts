// A client with many I/O threads closes its connections to the disks once its volumes are idle. It must
// connect again on demand, also to a peer that has restarted unnoticed.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { poll } from '../../../src/common/clock.ts'
import { before } from '../../helpers/before.ts'
import { qemuIo } from '../../helpers/clients/qemu-io.ts'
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

/** Returns commands for 16 blocks that are spread over a volume. */
const spread = (command: string) =>
  Array.from({ length: 16 }, (_, at) => `${command} ${at * 61}M 4k`)

test('they are closed, and the next request opens them again', async () => {
  await client.attach()
  for (const uri of client.uris) await qemuIo(uri, ...spread('write -P 1'))
  const open = client.sockets()
  assert.ok(open > connections, `${open} sockets`)
  // Beside those to the disks, the peer may have opened a few for other purposes.
  const areClosed = () => client.sockets() < open - connections + 2 * peers || undefined
  assert.ok(await poll(idleMs + hangGuardMs, 1_000, areClosed), `${client.sockets()} of ${open}`)

  await demo.killAtOnce('p3')
  await demo.act('start', 'p3')
  for (const uri of client.uris)
    await qemuIo(uri, ...spread('read -P 1'), ...spread('write -P 2'), ...spread('read -P 2'))
  await waitUntilSettled(demo)
})

test.run()
