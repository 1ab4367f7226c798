// The clients of the soak test. They are paced, and reconnect after every failure.
import type { BlockClient, History } from '../../helpers/clients/history.ts'
import { blockBytes } from '../../helpers/clients/nbd-socket.ts'
import type { NetPeer } from '../../helpers/cluster/net-cluster.ts'
import type { Dice } from '../../helpers/dice.ts'
import { sleep, within } from '../../helpers/sleep.ts'
import { type Connection, openSocket, requestLimitMs } from './connections.ts'
import type { Image } from './image.ts'
import type { Run } from './run.ts'

const thinkMsMax = 300
const sweepBlocks = 64
/** A client also reconnects without a fault, once in this many requests. */
const requestsPerConnection = 400
const sharedBlocks = 64

/** The only user of a volume or a snapshot. It checks every read against `image`. */
export class Client {
  readonly name: string
  readonly image: Image
  /** The number of requests that have succeeded. */
  replies = 0
  readonly #run: Run
  readonly #dice: Dice
  readonly #open: () => Promise<Connection | null>
  #connection: Connection | null = null

  /** `open` makes one attempt to connect. */
  constructor(
    run: Run,
    dice: Dice,
    volume: { name: string; image: Image; open: () => Promise<Connection | null> },
  ) {
    this.#run = run
    this.#dice = dice
    this.name = volume.name
    this.image = volume.image
    this.#open = volume.open
  }

  /** Makes one random request after a pause. Half of them go to the first 64 blocks. */
  async step(): Promise<void> {
    const dice = this.#dice
    await sleep(dice.below(thinkMsMax))
    if (dice.below(requestsPerConnection) === 0) this.close()
    const count = 1 + dice.below(dice.pick([1, 1, 4, 48]))
    const first = dice.below(dice.pick([64, this.image.blocks - count + 1]))
    const kind = dice.below(20)
    if (kind < 10) await this.#read(first, count)
    else if (kind < 19) await this.#write(first, count)
    else await this.#discard(first, count)
  }

  /** Writes every block. */
  fill(): Promise<void> {
    return this.#sweep((first, count) => this.#write(first, count))
  }

  /** Reads every block. */
  verify(): Promise<void> {
    return this.#sweep((first, count) => this.#read(first, count))
  }

  close(): void {
    this.#connection?.close()
    this.#connection = null
  }

  async #sweep(request: (first: number, count: number) => Promise<boolean>): Promise<void> {
    for (let first = 0; first < this.image.blocks; first += sweepBlocks) {
      const count = Math.min(sweepBlocks, this.image.blocks - first)
      await this.#run.until(`block ${first} of ${this.name}`, () => request(first, count))
    }
  }

  #read(first: number, count: number): Promise<boolean> {
    return this.#request('reads', async connection => {
      const data = await connection.read(first, count)
      if (!data) return false
      if (data.length !== count * blockBytes) throw new Error(`a read of ${this.name} was short`)
      this.image.check(this.name, first, data)
      return true
    })
  }

  #write(first: number, count: number): Promise<boolean> {
    return this.#request('writes', connection =>
      this.image.write(first, count, data => connection.write(first, data)),
    )
  }

  #discard(first: number, count: number): Promise<boolean> {
    return this.#request('discards', connection =>
      this.image.discard(first, count, () => connection.discard(first, count)),
    )
  }

  async #request(kind: string, send: (connection: Connection) => Promise<boolean>) {
    this.#connection ??= await this.#run.until(`a connection to ${this.name}`, this.#open)
    const isDone = await send(this.#connection)
    this.#run.count(isDone ? kind : `${kind} without a result`)
    if (isDone) this.replies++
    else this.close()
    return isDone
  }
}

/** One of several users of a shared volume, on a fixed peer. Porcupine checks their history. */
export class SharingClient {
  readonly name: string
  /** The number of requests that have succeeded. */
  replies = 0
  readonly #run: Run
  readonly #dice: Dice
  readonly #open: () => Promise<BlockClient | null>
  #client: BlockClient | null = null

  constructor(run: Run, dice: Dice, at: { volume: string; peer: NetPeer; history: History }) {
    this.#run = run
    this.#dice = dice
    this.name = `${at.volume} on ${at.peer.name}`
    this.#open = async () => {
      const socket = await openSocket(at.peer, at.volume, false)
      return socket && at.history.client(socket)
    }
  }

  /** Makes one random request after a pause. */
  async step(): Promise<void> {
    await sleep(this.#dice.below(thinkMsMax))
    await this.#request(this.#dice.below(sharedBlocks), this.#dice.pick(['read', 'write'] as const))
  }

  /** Reads every block that is in use. */
  async verify(): Promise<void> {
    for (let block = 0; block < sharedBlocks; block++)
      await this.#run.until(`block ${block} of ${this.name}`, () => this.#request(block, 'read'))
  }

  close(): void {
    this.#client?.socket.close()
    this.#client = null
  }

  async #request(block: number, kind: 'read' | 'write'): Promise<boolean> {
    this.#client ??= await this.#run.until(`a connection to ${this.name}`, this.#open)
    const result = await within<unknown>(requestLimitMs, this.#client[kind](block))
    const isDone = result !== null && result !== false
    if (isDone) this.replies++
    else this.close()
    return isDone
  }
}
