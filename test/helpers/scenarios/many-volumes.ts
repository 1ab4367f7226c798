// The scenario of the mass takeover tests. One peer at a time serves many volumes, and each volume
// is read and then written over NBD. A single history shows whether every read returned the last
// write, whichever peer served it.
import * as assert from 'uvu/assert'
import type { ApiClient } from '../../../src/api/client.ts'
import { History } from '../clients/history.ts'
import { NbdSocket } from '../clients/nbd-socket.ts'
import { exportAt, retry } from '../cluster/api.ts'
import { NetCluster, type NetOptions } from '../cluster/net-cluster.ts'
import { sleep } from '../sleep.ts'

const concurrency = 16
const limitMs = 600_000

type Opener = (uri: string) => Promise<NbdSocket | null>

/** Three peers and `count` small volumes. */
export class ManyVolumes {
  readonly net: NetCluster
  readonly history = new History()
  readonly #names: string[]
  /** The peers that have seen this process as a client, and would refuse it after a takeover. */
  readonly #visited = new Set<string>()

  constructor({ count, ...options }: { count: number } & Partial<NetOptions>) {
    this.net = new NetCluster({ peers: 3, ...options })
    this.#names = Array.from({ length: count }, (_, at) => `many${at}`)
  }

  /** Creates the volumes and uses them at p1, then kills p1 and uses them at p2. */
  async killAndTakeOver(beforeKill?: () => Promise<void>): Promise<void> {
    const { net } = this
    await this.create(net.peer('p1').api)
    await this.timed('exported and written', () => this.use('p1'))
    await beforeKill?.()
    await net.kill('p1')
    await this.timed('writable elsewhere after the kill', () => this.use('p2'))
  }

  /** Exports every volume at the peer `at`, and reads and writes it once. */
  async use(at: string): Promise<void> {
    const { api } = this.net.peer(at)
    const open = this.#openerAt(at)
    await this.#eachOf(async (name, block) =>
      this.#useOne(open, (await exportAt(api, name, { limitMs })).uri, block),
    )
  }

  /** Like `use`, but one request moves all exports from the peer `from`. */
  async move(from: string, to: string, takeover = false): Promise<void> {
    const body = { from, volumes: this.#names, takeover, dry_run: false }
    const { exports } = await retry(limitMs, () =>
      this.net.peer(to).api.call('export.move', { body }),
    )
    const uris = new Map(exports.map(one => [one.volume, one.uri]))
    const open = this.#openerAt(to)
    await this.#eachOf((name, block) => this.#useOne(open, uris.get(name)!, block))
  }

  /** Runs `act` and prints its duration. */
  async timed(what: string, act: () => Promise<void>): Promise<void> {
    const startedAt = Date.now()
    await act()
    console.error(`      ${this.#names.length} volumes ${what}: ${Date.now() - startedAt} ms`)
  }

  /** Asserts that the history is linearizable and covers every volume. */
  async verifyData(): Promise<void> {
    const { blocks } = await this.history.expectLinearizable()
    assert.is(blocks, this.#names.length)
  }

  /** Creates the volumes, with one request each. */
  async create(api: ApiClient): Promise<void> {
    const shape = { size: 2 ** 22, policy: 'default', block_size: 4096 } as const
    const create = async (name: string) => {
      await retry(limitMs, () => api.call('volume.create', { body: { name, ...shape } }))
    }
    await this.timed('created', () => this.#eachOf(create))
  }

  /** A new client starts a process for each connection, which takes far longer than a failover. */
  #openerAt(peer: string): Opener {
    if (this.#visited.has(peer)) return NbdSocket.open
    this.#visited.add(peer)
    return NbdSocket.reopen
  }

  async #useOne(open: Opener, uri: string, block: number): Promise<void> {
    const end = Date.now() + limitMs
    for (;;) {
      const socket = await open(uri)
      if (socket) {
        const client = this.history.client(socket, block)
        const isDone = (await client.read(0)) !== null && (await client.write(0))
        socket.close()
        if (isDone) return
      }
      assert.ok(Date.now() < end, `${uri} did not respond`)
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
    await Promise.all(Array.from({ length: concurrency }, worker))
  }
}
