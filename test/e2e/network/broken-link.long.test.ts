// Two peers lose their way to each other for good, and the leader reaches both (docs/decisions/0011).
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import type { RoamingUser } from '../../helpers/clients/failover-client.ts'
import { NbdSocket } from '../../helpers/clients/nbd-socket.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { needRoot } from '../../helpers/require-root.ts'
import { PartitionBench } from '../../helpers/scenarios/partition-harness.ts'
import { sleep } from '../../helpers/sleep.ts'

const limitMs = 60_000
/** For so long the leader goes by a complaint. */
const reportAgeMs = 5_000
/** Nobody goes elsewhere unasked. */
const patienceMs = 600_000

needRoot('a network namespace for each peer')
const broken = suite('one broken way')
const net = new NetCluster({ peers: 3 })
const bench = new PartitionBench(net)
/** Where each volume is used. */
const usedAt: string[] = []
before(broken, async () => {
  await net.up()
  for (const volume of ['v0', 'v1', 'v2']) await bench.addUser(volume, patienceMs)
  await net.waitHealthy(limitMs)
})
broken.after(() => net.down())

broken('where nobody else has a volume, writes go on without that copy', async () => {
  const [leader, one, other] = await roles()
  const user = await use(0, one)
  net.cutBoth(one, other)
  await sleep(1_000)
  await user.untilAnswered(100, limitMs)
  net.heal()
  await net.waitHealthy(limitMs, leader)
})

broken('else all copies stay, status says who waits, and volumes can go elsewhere', async () => {
  for (const name of net.names) if (!usedAt.includes(name)) await use(usedAt.length, name)
  await untilWhole(await net.leader())
  // Only now: on a busy machine another one may lead by now.
  const [leader, one, other] = await roles()
  const { api } = net.peer(leader)
  const userAt = (name: string) => bench.users[usedAt.indexOf(name)]!
  const volumeAt = (name: string) => `v${usedAt.indexOf(name)}`
  const [leaves, bystander] = [userAt(other), userAt(leader)]
  net.cutBoth(one, other)
  for (const end = Date.now() + limitMs; ; await bystander.untilAnswered(100, limitMs)) {
    assert.equal(await net.outOfSync(volumeAt(leader), leader), [])
    const { health, volumes } = await api.call('status.show')
    if (health === 'error' && volumes.blocked === 2) break
    assert.ok(Date.now() < end, 'status does not say that two volumes wait')
  }
  await leaves.stop()
  const { uri } = await api.call('export.create', {
    body: { volume: volumeAt(other), kind: 'nbd' },
  })
  const client = bench.history.client((await NbdSocket.open(uri))!, leaves.base)
  assert.ok((await client.read(0)) !== null && (await client.write(0)))
  client.socket.close()

  net.heal()
  await userAt(one).untilAnswered(100, limitMs)
  await net.waitHealthy(limitMs, leader)
  await Promise.all(bench.users.map(user => user.stop()))
  await bench.history.expectLinearizable()
})

/** Until a head has dialled again, its complaints may put the disk out once more. */
async function untilWhole(leader: string): Promise<void> {
  await net.waitHealthy(limitMs, leader)
  await bench.untilAnswered(100)
  await sleep(reportAgeMs)
  await net.waitHealthy(limitMs, leader)
  await bench.untilAnswered(100)
}

/** The leader, then the others. */
async function roles(): Promise<[string, string, string]> {
  const leader = await net.leader()
  const [one, other] = net.names.filter(name => name !== leader)
  return [leader, one!, other!]
}

async function use(volume: number, at: string): Promise<RoamingUser> {
  const user = bench.users[volume]!
  usedAt[volume] = at
  user.start(net.names.indexOf(at))
  await user.untilAnswered(100, limitMs)
  return user
}

broken.run()
