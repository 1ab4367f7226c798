// Kills random victims under mixed load, for many rounds. No acknowledged write may be lost,
// clients must continue, and the cluster must heal without intervention. SHOAL_ROUNDS and
// SHOAL_SEED set the number of rounds and the seed.
import { suite } from 'uvu'
import { seededRandom } from '../../../src/common/random.ts'
import { before } from '../../helpers/before.ts'
import { NetCluster } from '../../helpers/cluster/net-cluster.ts'
import { PartitionHarness } from '../../helpers/scenarios/partition-harness.ts'
import { sized } from '../../helpers/size.ts'
import { sleep } from '../../helpers/sleep.ts'

const rounds = Number(process.env.SHOAL_ROUNDS ?? sized(20, 100))
const seed = Number(process.env.SHOAL_SEED ?? 1)
const limitMs = 180_000
const checkEvery = 10

const test = suite('random kills')
const net = new NetCluster({ peers: 4 })
const harness = new PartitionHarness(net)
const random = seededRandom(seed)
before(test, async () => {
  await net.up()
  for (const volume of ['v0', 'v1', 'v2']) await harness.addClient(volume, 4_000)
  await net.waitHealthy(limitMs)
})
test.after(() => net.down())

interface Kind {
  name: string
  victims: () => Promise<string[]>
  /** The process to kill; by default, both. */
  part?: 'data' | 'control'
}

const kinds: Kind[] = [
  { name: 'a peer', victims: async () => [anyOf(net.names)] },
  { name: "a head's peer", victims: async () => [await holder('v0')] },
  { name: 'the leader', victims: async () => [await net.leader()] },
  { name: 'two peers', victims: async () => shuffled(net.names).slice(0, 2) },
  { name: 'all peers', victims: async () => net.names },
  { name: 'a data process', victims: async () => [anyOf(net.names)], part: 'data' },
  { name: 'a control process', victims: async () => [anyOf(net.names)], part: 'control' },
]

test('the cluster recovers automatically after each kill', async () => {
  for (const [at, client] of harness.clients.entries()) client.start(at)
  await harness.waitForReplies(100)
  for (let round = 1; round <= rounds; round++) {
    // Each kind comes once at the start, so that a short run has them all.
    const kind = kinds[round - 1] ?? anyOf(kinds)
    const victims = await kind.victims()
    const startedAt = Date.now()
    await Promise.all(victims.map(name => net.kill(name, kind.part)))
    await sleep(random.fraction() * 3_000)
    // The control process restarts a dead data process.
    if (kind.part !== 'data') await Promise.all(victims.map(name => net.start(name)))
    await harness.waitForReplies(50)
    const usedMs = Date.now() - startedAt
    await net.waitHealthy(limitMs)
    const healthyMs = Date.now() - startedAt
    console.log(
      `      ${round} ${kind.name} (${victims}): I/O resumed ${usedMs} ms, healthy ${healthyMs} ms`,
    )
    if (round % checkEvery === 0 || round === rounds) await check()
  }
  await Promise.all(harness.clients.map(client => client.stop()))
})

async function check(): Promise<void> {
  const { operations, unknown } = await harness.history.expectLinearizable()
  console.log(`      linearizable: ${operations} operations, ${unknown} unknown`)
}

async function holder(volume: string): Promise<string> {
  const exports = await net.peers[0]!.api.call('export.list')
  return exports.find(one => one.volume === volume)?.peer ?? net.names[0]!
}

function anyOf<T>(all: readonly T[]): T {
  return all[Math.floor(random.fraction() * all.length)]!
}

function shuffled<T>(all: readonly T[]): T[] {
  const keyed = all.map(one => ({ one, key: random.fraction() }))
  return keyed.sort((a, b) => a.key - b.key).map(({ one }) => one)
}

test.run()
