// The link between two peers fails permanently, while the leader still reaches both. The leader is a
// witness, so no peer can relay the link (docs/decisions/0011).
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import type { FailoverClient } from '../../helpers/clients/failover-client.ts'
import { NbdSocket } from '../../helpers/clients/nbd-socket.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { PartitionHarness } from '../../helpers/scenarios/partition-harness.ts'
import { sleep } from '../../helpers/sleep.ts'

const limitMs = 60_000
/** How long the leader acts on a failure report. */
const reportAgeMs = 5_000
/** Long enough that no client fails over during the test. */
const failoverMs = 600_000

requireRoot('a network namespace for each peer')
const test = suite('broken link')
const net = new NetCluster({ peers: 3, diskless: ['p2'], witness: 'p2' })
const harness = new PartitionHarness(net)
/** Where each volume is used. */
const usedAt: string[] = []
before(test, async () => {
  await net.up()
  for (const volume of ['v0', 'v1', 'v2']) await harness.addClient(volume, failoverMs)
  await net.waitHealthy(limitMs)
})
test.after(() => net.down())

test('with one volume in use, the unreachable replica is evicted and writes continue', async () => {
  const [leader, one, other] = await roles()
  const client = await use(0, one)
  net.cutBoth(one, other)
  await sleep(1_000)
  await client.waitForReplies(100, limitMs)
  net.heal()
  await net.waitHealthy(limitMs, leader)
})

test('with a volume on every peer, status reports the blocked ones, which can be moved', async () => {
  for (const name of net.names) if (!usedAt.includes(name)) await use(usedAt.length, name)
  await waitUntilStable(await net.leader())
  // Determine the roles only now, because the leader may change on a busy machine.
  const [leader, one, other] = await roles()
  const { api } = net.peer(leader)
  const clientAt = (name: string) => harness.clients[usedAt.indexOf(name)]!
  const volumeAt = (name: string) => `v${usedAt.indexOf(name)}`
  const [moving, bystander] = [clientAt(other), clientAt(leader)]
  net.cutBoth(one, other)
  for (const end = Date.now() + limitMs; ; await bystander.waitForReplies(100, limitMs)) {
    assert.equal(await net.outOfSync(volumeAt(leader), leader), [])
    const { health, volumes } = await api.call('status.show')
    if (health === 'error' && volumes.blocked === 2) break
    assert.ok(Date.now() < end, 'status does not report two blocked volumes')
  }
  await moving.stop()
  const { uri } = await api.call('export.create', {
    body: { volume: volumeAt(other), kind: 'nbd' },
  })
  const probe = harness.history.client((await NbdSocket.open(uri))!, moving.base)
  assert.ok((await probe.read(0)) !== null && (await probe.write(0)))
  probe.socket.close()

  net.heal()
  await clientAt(one).waitForReplies(100, limitMs)
  await net.waitHealthy(limitMs, leader)
  await Promise.all(harness.clients.map(client => client.stop()))
  await harness.history.expectLinearizable()
})

/** Waits for stable health. Until a head has reconnected, its reports can evict the disk again. */
async function waitUntilStable(leader: string): Promise<void> {
  await net.waitHealthy(limitMs, leader)
  await harness.waitForReplies(100)
  await sleep(reportAgeMs)
  await net.waitHealthy(limitMs, leader)
  await harness.waitForReplies(100)
}

/** Makes the witness the leader. Returns it, followed by the other two peers. */
async function roles(): Promise<[string, string, string]> {
  // A leader that stops hands over to the voter with the lowest ID.
  for (let leader = await net.leader(); leader !== 'p2'; leader = await net.leader()) {
    await net.stop(leader)
    await net.start(leader)
    await net.waitHealthy(limitMs)
  }
  const leader = 'p2'
  const [one, other] = net.names.filter(name => name !== leader)
  return [leader, one!, other!]
}

async function use(volume: number, at: string): Promise<FailoverClient> {
  const client = harness.clients[volume]!
  usedAt[volume] = at
  client.start(net.names.indexOf(at))
  await client.waitForReplies(100, limitMs)
  return client
}

test.run()
