// Writes and verifies a volume over NBD in the background. Like the kernel's client, it reconnects when
// the peer restarts and resends what was in flight, so only an error reply or wrong data is a failure.
import * as assert from 'uvu/assert'
import { seededRandom } from '../../../src/common/random.ts'
import { sleep } from '../sleep.ts'
import { until } from '../until.ts'
import { blockBytes, NbdSocket, type Outcome } from './nbd-socket.ts'

const progressWrites = 50

/** A load on a new volume of `bytes`, which compares every read with a model of the content. */
export class ReconnectingLoad {
  readonly #uri: string
  readonly #model: Buffer
  readonly #running: Promise<void>
  #socket: NbdSocket | null = null
  #isStopped = false
  #failure: unknown
  #writes = 0
  #connections = 0

  /** The pause between writes leaves the processors to the peers. */
  constructor(uri: string, bytes: number, seed: number, pauseMs = 10) {
    this.#uri = uri
    this.#model = Buffer.alloc(bytes)
    this.#running = this.#run(seed, pauseMs).catch(thrown => {
      this.#failure = thrown
    })
  }

  /** The number of acknowledged writes. */
  get writes(): number {
    return this.#writes
  }

  /** Waits until some more writes have completed. Throws if the load has failed. */
  async waitForProgress(): Promise<void> {
    const wanted = this.#writes + progressWrites
    await until(`writes to ${this.#uri}`, () => this.#writes >= wanted || Boolean(this.#failure))
    if (this.#failure) throw this.#failure
  }

  /** Ends the load, verifies the whole volume, and returns a summary. Throws if the load has failed. */
  async stop(): Promise<string> {
    this.#isStopped = true
    await this.#running
    try {
      if (this.#failure) throw this.#failure
      await this.#verify(0, this.#model.length)
      await this.#socket?.disconnect()
    } finally {
      this.#socket?.close()
    }
    return `${this.#writes} writes over ${this.#connections} connections`
  }

  async #run(seed: number, pauseMs: number): Promise<void> {
    const random = seededRandom(seed)
    const below = (bound: number) => Math.floor(random.fraction() * bound)
    const blocks = this.#model.length / blockBytes - 8
    while (!this.#isStopped) {
      const block = below(blocks)
      const data = Buffer.alloc((1 + below(8)) * blockBytes, `write ${this.#writes};`)
      await this.#send(socket => socket.write(block, data))
      data.copy(this.#model, block * blockBytes)
      this.#writes++
      await this.#verify(below(blocks), 8 * blockBytes)
      await sleep(pauseMs)
    }
  }

  async #verify(block: number, bytes: number): Promise<void> {
    const data = await this.#send(socket => socket.read(block, bytes))
    const expected = this.#model.subarray(block * blockBytes, block * blockBytes + bytes)
    assert.ok(data!.equals(expected), `${this.#uri} has wrong data from block ${block} on`)
  }

  async #send(request: (socket: NbdSocket) => Promise<Outcome>): Promise<Buffer | null> {
    for (;;) {
      if (this.#socket?.isGone !== false) await this.#connect()
      const outcome = await request(this.#socket!)
      if (outcome === 'gone') continue
      assert.is(outcome.errno, 0, `${this.#uri} failed a request with errno ${outcome.errno}`)
      return outcome.data
    }
  }

  async #connect(): Promise<void> {
    await until(this.#uri, async () => {
      this.#socket = await NbdSocket.reopen(this.#uri)
      return this.#socket !== null
    })
    this.#connections++
  }
}
