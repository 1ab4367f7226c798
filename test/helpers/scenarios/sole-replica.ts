// Two of three copies go one after the other, and the last one alone acknowledges writes. Then it
// goes, too, and they come back in some order. Two voters without a disk stay: they put out who went.
import * as assert from 'uvu/assert'
import type { BlockClient } from '../clients/history.ts'
import { NbdSocket } from '../clients/nbd-socket.ts'
import { exportAt } from '../cluster/api.ts'
import { NetCluster } from '../cluster/net-cluster.ts'
import { sleep } from '../sleep.ts'
import { PartitionBench } from './partition-harness.ts'

const limitMs = 180_000
const blocks = Array.from({ length: 16 }, (_, block) => block)
/** What block 0 of the volume "last" is called in the history: beyond those of the user. */
const base = 10_000

export class LoneWriter {
  readonly net = new NetCluster({ peers: 5, diskless: ['p4', 'p5'], minInSync: 1 })
  readonly bench = new PartitionBench(this.net)

  async up(): Promise<void> {
    const { net, bench } = this
    await net.up()
    await bench.addUser('v0', 4_000)
    const body = { name: 'last', size: 2 ** 24, policy: 'default', block_size: 4096 } as const
    await net.peer('p1').api.call('volume.create', { body })
    await net.waitHealthy(limitMs)
  }

  async round(order: readonly string[]): Promise<void> {
    const { net, bench } = this
    for (const user of bench.users) user.start(0)
    await bench.untilAnswered(100)
    await net.kill('p3')
    await this.#untilOut(['p3'])
    await bench.untilAnswered(100)
    await net.kill('p2')
    await this.#untilOut(['p2', 'p3'])
    // From here on nobody but p1 has what is acknowledged.
    await bench.untilAnswered(100)
    const written = await this.#use('p1', async client => {
      for (const block of blocks) assert.ok(await client.write(block), 'p1 acknowledges alone')
    })
    await net.kill('p1')
    for (const name of order) {
      await net.start(name)
      await sleep(2_000)
    }
    await bench.untilAnswered(100)
    await net.waitHealthy(limitMs)
    await Promise.all(bench.users.map(user => user.stop()))
    // The first that came back has its own copy, which it reads first.
    assert.equal(await this.#use(order[0]!), written, 'what was written last is there')
    const { operations, unknown } = await bench.history.expectLinearizable()
    console.log(`      ${operations} operations, ${unknown} unknown`)
  }

  /** Gives what is read afterwards. */
  async #use(at: string, act?: (client: BlockClient) => Promise<void>): Promise<unknown[]> {
    const { api } = this.net.peer(at)
    const { uri } = await exportAt(api, 'last', { takeover: true, limitMs })
    const socket = await NbdSocket.open(uri)
    assert.ok(socket, `nobody answers at ${uri}`)
    const client = this.bench.history.client(socket, base)
    await act?.(client)
    const read = []
    for (const block of blocks) read.push(await client.read(block))
    socket.close()
    return read
  }

  async #untilOut(names: string[]): Promise<void> {
    const end = Date.now() + limitMs
    for (;;) {
      const out = await this.net.outOfSync('last', 'p1')
      if (out.sort().join() === names.join()) return
      if (Date.now() > end) throw new Error(`out are ${out}, not ${names}`)
      await sleep(100)
    }
  }
}
