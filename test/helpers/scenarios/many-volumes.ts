// Many volumes of one peer at a time, all of them used through NBD: read, then written. One history
// says whether each of them has what was written last, wherever it was served.
import * as assert from 'uvu/assert'
import type { ApiClient } from '../../../src/api/client.ts'
import { History } from '../clients/history.ts'
import { NbdSocket } from '../clients/nbd-socket.ts'
import { exportAt, retried } from '../cluster/api.ts'
import { NetCluster } from '../cluster/net-cluster.ts'
import { sleep } from '../sleep.ts'

const width = 16
const limitMs = 600_000

export class ManyVolumes {
  readonly net: NetCluster
  readonly history = new History()
  readonly #names: string[]

  constructor({ count, diskBytes }: { count: number; diskBytes: number }) {
    this.net = new NetCluster({ peers: 3, diskBytes })
    this.#names = Array.from({ length: count }, (_, at) => `many${at}`)
  }

  /** p1 serves all, until it is killed, and then p2. */
  async takenOver(beforeKill?: () => Promise<void>): Promise<void> {
    const { net } = this
    await this.#create(net.peer('p1').api)
    await this.timed('exported and written', () => this.use('p1'))
    await beforeKill?.()
    await net.kill('p1')
    await this.timed('writable elsewhere after the kill', () => this.use('p2'))
  }

  /** Until each is served there and was read and written. */
  async use(at: string): Promise<void> {
    const { api } = this.net.peer(at)
    await this.#eachOf((name, block) => this.#useOne(api, name, block))
  }

  async timed(what: string, act: () => Promise<void>): Promise<void> {
    const begun = Date.now()
    await act()
    console.log(`      ${this.#names.length} volumes ${what}: ${Date.now() - begun} ms`)
  }

  async expectRight(): Promise<void> {
    const { blocks } = await this.history.expectLinearizable()
    assert.is(blocks, this.#names.length)
  }

  async #create(api: ApiClient): Promise<void> {
    const shape = { size: 2 ** 22, policy: 'default', block_size: 4096 } as const
    const create = async (name: string) => {
      await retried(limitMs, () => api.call('volume.create', { body: { name, ...shape } }))
    }
    await this.timed('created', () => this.#eachOf(create))
  }

  async #useOne(api: ApiClient, volume: string, block: number): Promise<void> {
    const { uri } = await exportAt(api, volume, { limitMs })
    const end = Date.now() + limitMs
    for (;;) {
      const socket = await NbdSocket.open(uri)
      if (socket) {
        const client = this.history.client(socket, block)
        const isDone = (await client.read(0)) !== null && (await client.write(0))
        socket.close()
        if (isDone) return
      }
      assert.ok(Date.now() < end, `${volume} did not answer`)
      await sleep(100)
    }
  }

  async #eachOf(act: (name: string, at: number) => Promise<void>): Promise<void> {
    let next = 0
    const worker = async () => {
      while (next < this.#names.length) {
        const at = next++
        await act(this.#names[at]!, at)
      }
    }
    await Promise.all(Array.from({ length: width }, worker))
  }
}
