// The scenario of the sole-replica tests. Two of three replicas fail one after the other, and the
// last one acknowledges writes alone. Then it fails too, and the three return in a given order. Two
// diskless voters stay up, so that the failed replicas can be evicted.
import * as assert from 'uvu/assert'
import type { BlockClient } from '../clients/history.ts'
import { NbdSocket } from '../clients/nbd-socket.ts'
import { exportAt } from '../cluster/api.ts'
import { NetCluster } from '../cluster/net-cluster.ts'
import { sleep } from '../sleep.ts'
import { PartitionHarness } from './partition-harness.ts'

const limitMs = 180_000
const blocks = Array.from({ length: 16 }, (_, block) => block)
/** The history's block number for block 0 of the volume "last", above those of the client. */
const base = 10_000

/** Five peers, three of them with disks, and a policy with `min_in_sync` 1. */
export class SoleReplicaScenario {
  readonly net = new NetCluster({ peers: 5, diskless: ['p4', 'p5'], minInSync: 1 })
  readonly harness = new PartitionHarness(this.net)

  async up(): Promise<void> {
    const { net, harness } = this
    await net.up()
    await harness.addClient('v0', 4_000)
    const body = { name: 'last', size: 2 ** 24, policy: 'default', block_size: 4096 } as const
    await net.peer('p1').api.call('volume.create', { body })
    await net.waitHealthy(limitMs)
  }

  /** Runs the scenario once. The peers return in `order`. */
  async round(order: readonly string[]): Promise<void> {
    const { net, harness } = this
    for (const client of harness.clients) client.start(0)
    await harness.waitForReplies(100)
    await net.kill('p3')
    await this.#waitForEviction(['p3'])
    await harness.waitForReplies(100)
    await net.kill('p2')
    await this.#waitForEviction(['p2', 'p3'])
    // From here on, only p1 has the acknowledged writes.
    await harness.waitForReplies(100)
    const written = await this.#use('p1', async client => {
      for (const block of blocks) assert.ok(await client.write(block), 'p1 acknowledges alone')
    })
    await net.kill('p1')
    for (const name of order) {
      await net.start(name)
      await sleep(2_000)
    }
    await harness.waitForReplies(100)
    await net.waitHealthy(limitMs)
    await Promise.all(harness.clients.map(client => client.stop()))
    // Read at the peer that returned first, which prefers its own replica.
    assert.equal(await this.#use(order[0]!), written, 'the last writes are intact')
    const { operations, unknown } = await harness.history.expectLinearizable()
    console.log(`      ${operations} operations, ${unknown} unknown`)
  }

  /** Exports the volume at a peer, runs `act`, and returns the values that are read afterwards. */
  async #use(at: string, act?: (client: BlockClient) => Promise<void>): Promise<unknown[]> {
    const { api } = this.net.peer(at)
    const { uri } = await exportAt(api, 'last', { takeover: true, limitMs })
    const socket = await NbdSocket.open(uri)
    assert.ok(socket, `cannot connect to ${uri}`)
    const client = this.harness.history.client(socket, base)
    await act?.(client)
    const read = []
    for (const block of blocks) read.push(await client.read(block))
    socket.close()
    return read
  }

  async #waitForEviction(names: string[]): Promise<void> {
    const end = Date.now() + limitMs
    for (;;) {
      const out = await this.net.outOfSync('last', 'p1')
      if (out.sort().join() === names.join()) return
      if (Date.now() > end) throw new Error(`out of sync: ${out}; expected ${names}`)
      await sleep(100)
    }
  }
}
