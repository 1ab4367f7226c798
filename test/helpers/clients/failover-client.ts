// A workload that reads and writes one volume over several NBD connections to one peer. When that
// peer stops replying, the client fails over to the next peer and takes the volume over. Every
// request and reply is recorded in a `History` for the linearizability check.
import type { ApiClient } from '../../../src/api/client.ts'
import { ShoalError } from '../../../src/common/errors.ts'
import { seededRandom } from '../../../src/common/random.ts'
import { sleep, within } from '../sleep.ts'
import type { BlockClient, History } from './history.ts'
import { NbdSocket } from './nbd-socket.ts'

/** By default the client uses only the first blocks, so that its requests conflict often. */
const firstBlocks = Array.from({ length: 24 }, (_, block) => block)
const connections = 3
const thinkTimeMs = 4
const retryDelayMs = 200

/** Settings of a `FailoverClient`. */
export interface FailoverClientInit {
  history: History
  volume: string
  /** The history's block number for block 0 of this volume. */
  base: number
  /** The numbers of the blocks to use. */
  blocks?: readonly number[]
  /** The peers to use, in round-robin order. */
  peers: () => readonly ApiClient[]
  /** Time without a reply after which the client fails over; 6 s by default. */
  failoverMs?: number | undefined
}

/** Issues random reads and writes between `start` and `stop`. It can be started repeatedly. */
export class FailoverClient {
  /** Number of requests that succeeded. */
  replies = 0
  failovers = 0
  /** Longest interval without a successful reply since `start`, in milliseconds. */
  longestStallMs = 0
  readonly #init: FailoverClientInit
  readonly #random = seededRandom(7)
  readonly #failoverMs: number
  #at = 0
  #lastMs = Date.now()
  #isOver = false
  #running: Promise<void> | undefined

  constructor(init: FailoverClientInit) {
    this.#init = init
    this.#failoverMs = init.failoverMs ?? 6_000
  }

  get base(): number {
    return this.#init.base
  }

  /** Starts the workload at the peer with index `at`. */
  start(at: number): void {
    this.#at = at
    this.#isOver = false
    this.longestStallMs = 0
    this.#lastMs = Date.now()
    this.#running = this.#run()
  }

  async stop(): Promise<void> {
    this.#isOver = true
    await this.#running
  }

  /** Waits until `more` further requests have succeeded. Throws after `limitMs`. */
  async waitForReplies(more: number, limitMs: number): Promise<void> {
    const [goal, end] = [this.replies + more, Date.now() + limitMs]
    while (this.replies < goal) {
      if (Date.now() > end)
        throw new Error(`${this.#init.volume}: fewer than ${more} replies in ${limitMs} ms`)
      await sleep(50)
    }
  }

  async #run(): Promise<void> {
    while (!this.#isOver) {
      const clients = await this.#connect()
      if (clients.length > 0) await this.#use(clients)
      else await sleep(retryDelayMs)
    }
  }

  get #hasTimedOut(): boolean {
    return Date.now() - this.#lastMs > this.#failoverMs
  }

  async #connect(): Promise<BlockClient[]> {
    const { history, base, peers } = this.#init
    const api = peers()[this.#at % peers().length]!
    const uri = await within(this.#failoverMs, this.#serveAt(api, this.#hasTimedOut))
    const opened = uri
      ? await Promise.all(
          Array.from({ length: connections }, () => within(this.#failoverMs, NbdSocket.open(uri))),
        )
      : []
    const sockets = opened.filter(socket => socket !== null && socket !== undefined)
    if (sockets.length === 0 && this.#hasTimedOut) this.#failOver()
    return sockets.map(socket => history.client(socket, base))
  }

  /** Exports the volume at this peer, and returns the URI, or null if the peer refuses. */
  async #serveAt(api: ApiClient, takeover: boolean): Promise<string | null> {
    try {
      const body = { volume: this.#init.volume, kind: 'nbd', takeover } as const
      return (await api.call('export.create', { body })).uri
    } catch (thrown) {
      if (thrown instanceof ShoalError) return null
      throw thrown
    }
  }

  #failOver(): void {
    this.#at++
    this.failovers++
    // Treat the timeout as expired, so that the attempt at the next peer is a takeover.
    this.#lastMs = Date.now() - this.#failoverMs - 1
  }

  async #use(clients: BlockClient[]): Promise<void> {
    const startedAt = Date.now()
    const isDone = () => this.#isOver || clients.every(client => client.socket.isGone)
    const work = clients.map(client => this.#work(client, isDone))
    while (!isDone() && !(this.#msWithoutReply(startedAt) > this.#failoverMs)) await sleep(20)
    const isStuck = !isDone()
    for (const { socket } of clients) socket.close()
    await Promise.all(work)
    if (isStuck) this.#failOver()
  }

  #msWithoutReply(startedAt: number): number {
    return Date.now() - Math.max(startedAt, this.#lastMs)
  }

  async #work(client: BlockClient, isDone: () => boolean): Promise<void> {
    const { blocks = firstBlocks } = this.#init
    while (!isDone()) {
      const block = blocks[this.#randomBelow(blocks.length)]!
      const isFine =
        this.#randomBelow(2) === 0 ? await client.write(block) : (await client.read(block)) !== null
      if (isFine) this.#recordReply()
      else await sleep(retryDelayMs)
      await sleep(this.#randomBelow(2 * thinkTimeMs))
    }
  }

  #randomBelow(bound: number): number {
    return Math.floor(this.#random.fraction() * bound)
  }

  #recordReply(): void {
    const now = Date.now()
    this.longestStallMs = Math.max(this.longestStallMs, now - this.#lastMs)
    this.#lastMs = now
    this.replies++
  }
}
