// Keeps many requests in flight on one NBD connection, and compares every read with a model. Its
// requests cross the boundaries of extents, and one series of ordered writes lets a test check that
// a snapshot is consistent.
import * as assert from 'uvu/assert'
import { seededRandom } from '../../../src/common/random.ts'
import { until } from '../until.ts'
import { blockBytes, NbdSocket, type Outcome } from './nbd-socket.ts'

const extentBlocks = 1_024
const workers = 24
/** Each worker owns this many blocks, half of them on either side of the end of an extent. */
const regionBlocks = 32
/** The number of extents in which the ordered writes take turns. */
const orderedSlots = 8
const progressRequests = 1_500

/** The size that the volume must have, in bytes. */
export const deepLoadBytes: number = (workers + 1) * extentBlocks * blockBytes

type Request = (socket: NbdSocket) => Promise<Outcome>

/** A load on a new volume. It reconnects and resends, as the kernel's client does. */
export class DeepLoad {
  #uri: Promise<string>
  #socket: Promise<NbdSocket> | null = null
  /** The connections to a peer that has lost the volume. Only their requests may fail. */
  readonly #abandoned = new WeakSet<Promise<NbdSocket>>()
  readonly #models: Buffer[] = []
  readonly #running: Promise<void>[] = []
  #isStopped = false
  #failure: unknown
  #requests = 0
  #ordered = 0

  constructor(uri: string) {
    this.#uri = Promise.resolve(uri)
    const start = (run: Promise<void>): void => {
      this.#running.push(
        run.catch(thrown => {
          this.#failure ??= thrown
        }),
      )
    }
    for (let worker = 0; worker < workers; worker++) start(this.#work(worker))
    start(this.#writeInOrder())
  }

  /** The number of ordered writes that have been acknowledged. */
  get ordered(): number {
    return this.#ordered
  }

  /** Waits until many more requests have completed. Throws if the load has failed. */
  async waitForProgress(): Promise<void> {
    const wanted = this.#requests + progressRequests
    await until('more requests', () => this.#requests >= wanted || Boolean(this.#failure))
    if (this.#failure) throw this.#failure
  }

  /** Continues at the export that `move` returns, once the present connection has failed. */
  async follow(move: () => Promise<string>): Promise<void> {
    this.#abandoned.add(this.#connection())
    this.#uri = move()
    await this.#uri
  }

  /** Ends the load, and verifies everything that it has written. Throws if it has failed. */
  async stop(): Promise<void> {
    this.#isStopped = true
    await Promise.all(this.#running)
    try {
      if (this.#failure) throw this.#failure
      for (const worker of this.#models.keys()) await this.#verify(worker, 0, regionBlocks)
      assert.is(await countOrdered(await this.#connection()), this.#ordered)
    } finally {
      ;(await this.#socket)?.close()
    }
  }

  async #work(worker: number): Promise<void> {
    const random = seededRandom(worker + 1)
    const below = (bound: number): number => Math.floor(random.fraction() * bound)
    const model = Buffer.alloc(regionBlocks * blockBytes)
    this.#models[worker] = model
    while (!this.#isStopped) {
      const count = 1 + below(8)
      const at = below(regionBlocks - count + 1)
      const block = firstBlockOf(worker) + at
      const choice = below(20)
      if (choice < 9) {
        const data = Buffer.alloc(count * blockBytes, `${worker} at ${this.#requests};`)
        await this.#send(socket => socket.write(block, data))
        data.copy(model, at * blockBytes)
      } else if (choice < 18) {
        await this.#verify(worker, at, count)
      } else if (choice < 19) {
        await this.#send(socket => socket.discard(block, count * blockBytes))
        model.fill(0, at * blockBytes, (at + count) * blockBytes)
      } else {
        await this.#send(socket => socket.flush())
      }
    }
  }

  /** Writes the numbers from 1 on to the slots in turn, each after the previous one has completed. */
  async #writeInOrder(): Promise<void> {
    while (!this.#isStopped) {
      const data = Buffer.alloc(blockBytes)
      data.writeUInt32LE(this.#ordered + 1)
      await this.#send(socket => socket.write(slotBlock(this.#ordered % orderedSlots), data))
      this.#ordered++
    }
  }

  async #verify(worker: number, at: number, count: number): Promise<void> {
    const block = firstBlockOf(worker) + at
    const data = await this.#send(socket => socket.read(block, count * blockBytes))
    const expected = this.#models[worker]!.subarray(at * blockBytes, (at + count) * blockBytes)
    assert.ok(data!.equals(expected), `wrong data from block ${block} on`)
  }

  async #send(request: Request): Promise<Buffer | null> {
    for (;;) {
      const connection = this.#connection()
      const socket = await connection
      const outcome = await request(socket)
      if (outcome !== 'gone' && outcome.errno === 0) {
        this.#requests++
        return outcome.data
      }
      if (outcome !== 'gone')
        assert.ok(this.#abandoned.has(connection), `a request failed with errno ${outcome.errno}`)
      if (this.#socket === connection) this.#socket = null
      socket.close()
    }
  }

  #connection(): Promise<NbdSocket> {
    this.#socket ??= this.#connect()
    return this.#socket
  }

  async #connect(): Promise<NbdSocket> {
    const found: { socket: NbdSocket | null } = { socket: null }
    await until('the export', async () => {
      found.socket = await NbdSocket.open(await this.#uri)
      return found.socket !== null
    })
    return found.socket!
  }
}

/**
 * Returns the number of ordered writes that a volume or a snapshot contains. Throws unless those are
 * the first ones, without a gap.
 */
export async function countOrdered(socket: NbdSocket): Promise<number> {
  const values: number[] = []
  for (let slot = 0; slot < orderedSlots; slot++) {
    const outcome = await socket.read(slotBlock(slot))
    assert.ok(outcome !== 'gone' && outcome.errno === 0, 'a slot is unreadable')
    values.push(outcome.data!.readUInt32LE())
  }
  const last = Math.max(...values)
  const expected = values.map((_, slot) => {
    const behind = (last - 1 - slot + orderedSlots) % orderedSlots
    return Math.max(last - behind, 0)
  })
  assert.equal(values, expected, 'a write is present without an earlier one')
  return last
}

function firstBlockOf(worker: number): number {
  return (worker + 1) * extentBlocks - regionBlocks / 2
}

function slotBlock(slot: number): number {
  return slot * extentBlocks + extentBlocks / 2
}
