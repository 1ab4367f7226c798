// Repeatedly pauses a peer, takes its volumes over and resumes it, with requests of its old clients
// at every stage. The replies to the old and new clients must form one linearizable history.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { ApiClient } from '../../../src/api/client.ts'
import { seededRandom } from '../../../src/common/random.ts'
import { before } from '../../helpers/before.ts'
import { type BlockClient, History } from '../../helpers/clients/history.ts'
import { NbdSocket } from '../../helpers/clients/nbd-socket.ts'
import { apiOf, exportAt, retry, waitUntilServed } from '../../helpers/cluster/api.ts'
import { DemoCluster } from '../../helpers/cluster/demo-cluster.ts'
import { pause, resume } from '../../helpers/faults/pause.ts'
import { sized } from '../../helpers/size.ts'
import { sleep } from '../../helpers/sleep.ts'

/** Twelve rounds give each of the three peers each of the four kinds of takeover. */
const rounds = Number(process.env.SHOAL_ROUNDS ?? sized(12, 60))
const volumes = ['t0', 't1', 't2', 't3', 't4', 't5']
const blocks = 4
const clientsPerVolume = 3
const limitMs = 60_000
const random = seededRandom(7)

const test = suite('takeover loop')
const demo = new DemoCluster()
const history = new History()
before(test, async () => {
  await demo.up('--no-volume')
  // With few PGs, a resync finishes sooner, which allows more rounds.
  await demo.json('p1', 'policy', 'delete', 'default')
  // Half of the volumes use lease reads, and half use reads that the members confirm.
  const policies = ['lease', 'confirmed']
  for (const reads of policies) {
    await demo.json('p1', 'policy', 'create', reads, '--groups', '8')
    await demo.json('p1', 'policy', 'set', reads, '--reads', reads)
  }
  for (const [at, name] of volumes.entries()) {
    const policy = policies[at % 2]!
    await demo.json('p1', 'volume', 'create', name, '--size', '16MiB', '--policy', policy)
  }
})
test.after(() => demo.down())

test('the history of old and new clients is linearizable across takeovers', async () => {
  const counts = { late: 0, acknowledged: 0 }
  for (let round = 0; round < rounds; round++) {
    const [from, to] = [`p${1 + (round % 3)}`, `p${1 + ((round + 1) % 3)}`]
    await oneRound(round, from, to, counts)
    await demo.waitHealthy(120_000)
    if (round % 10 === 9 || round === rounds - 1) {
      const verdict = await history.expectLinearizable()
      console.log(`      round ${round + 1}:`, JSON.stringify({ ...counts, ...verdict }))
    }
  }
  assert.is(counts.acknowledged, 0, 'no write is acknowledged after the takeover')
})

for (const seconds of sized([1, 10], [1, 10, 60])) {
  test(`a peer that was paused for ${seconds} s cannot write`, async () => {
    const counts = { late: 0, acknowledged: 0 }
    // As in round 2, the next peer takes over, serves writes and detaches before the old one
    // resumes.
    await oneRound(2, 'p1', 'p2', counts, seconds * 1_000)
    await demo.waitHealthy(120_000)
    const { operations, unknown } = await history.expectLinearizable()
    console.log(`      ${operations} operations, ${unknown} unknown, ${counts.late} late writes`)
    assert.ok(counts.late > 0)
    assert.is(counts.acknowledged, 0)
  })
}

/** The clients of one volume. Each volume has its own range of block numbers in the history. */
class Load {
  readonly clients: BlockClient[] = []
  readonly #volume: number
  #isOver = false
  #running: Promise<void>[] = []

  constructor(volume: number) {
    this.#volume = volume
  }

  async open(uri: string): Promise<void> {
    for (let at = 0; at < clientsPerVolume; at++) {
      const socket = await NbdSocket.open(uri)
      assert.ok(socket, `cannot connect to ${uri}`)
      this.clients.push(history.client(socket, this.#volume * blocks))
    }
  }

  start(): void {
    this.#running = this.clients.map(client => this.#run(client))
  }

  async #run(client: BlockClient): Promise<void> {
    while (!this.#isOver && !client.socket.isGone) {
      const block = Math.floor(random.fraction() * blocks)
      await (random.fraction() < 0.5 ? client.write(block) : client.read(block))
      await sleep(random.fraction() * 4)
    }
  }

  /** Stops issuing new requests. */
  end(): void {
    this.#isOver = true
  }

  async close(): Promise<void> {
    this.end()
    for (const { socket } of this.clients) socket.close()
    await Promise.all(this.#running)
  }
}

type Counts = { late: number; acknowledged: number }

/** Runs one takeover. The old peer stays paused for `restMs` after the new one has exported. */
async function oneRound(
  round: number,
  from: string,
  to: string,
  counts: Counts,
  restMs = 50 * (round % 5),
): Promise<void> {
  const [old, next] = [api(from), api(to)]
  const before = await serveAll(old, round > 0)
  await sleep(200)
  const { pid, data_pid } = demo.peer(from)
  const pids = [data_pid!, pid!]
  await pause(pids)
  try {
    for (const load of before) load.end()
    // These writes queue at the paused peer, which may serve them until the new head is active.
    const late = before.flatMap(load => load.clients.map((client, at) => client.write(at % blocks)))
    const after = await serveAll(next, true)
    const isTaken = round % 2 === 0
    if (isTaken) await Promise.all(volumes.map(name => waitUntilServed(next, name, limitMs)))
    await sleep(restMs)
    if (round % 4 === 2) await detachAll(next, after)
    resume(pids)
    const outcomes = await lateWrites(late, before)
    if (isTaken) {
      counts.late += outcomes.length
      counts.acknowledged += outcomes.filter(Boolean).length
    }
    await sleep(300)
    await Promise.all([...before, ...after].map(load => load.close()))
  } finally {
    resume(pids)
  }
}

/** Returns the outcomes of the queued writes, and of further ones sent to the resumed peer. */
async function lateWrites(late: Promise<boolean>[], before: Load[]): Promise<boolean[]> {
  const later = before.flatMap(load => load.clients.map((client, at) => client.write(at % blocks)))
  return Promise.all([...late, ...later])
}

async function serveAll(at: ApiClient, takeover: boolean): Promise<Load[]> {
  const loads = volumes.map((_, index) => new Load(index))
  await Promise.all(
    loads.map(async (load, index) => {
      const { uri } = await exportAt(at, volumes[index]!, { takeover, limitMs })
      await load.open(uri)
      load.start()
    }),
  )
  return loads
}

async function detachAll(at: ApiClient, loads: Load[]): Promise<void> {
  await Promise.all(loads.map(load => load.close()))
  const exports = await retry(limitMs, () => at.call('export.list'))
  const mine = exports.filter(one => volumes.includes(one.volume))
  await Promise.all(
    mine.map(({ id }) =>
      retry(limitMs, () => at.call('export.delete', { params: { id }, query: { force: true } })),
    ),
  )
}

function api(name: string): ApiClient {
  return apiOf(demo.peer(name).server)
}

test.run()
