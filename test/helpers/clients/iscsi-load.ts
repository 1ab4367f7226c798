// Writes and verifies the first blocks of a LUN in the background. Like an initiator without multipath,
// it logs in again when its gateway restarts and repeats the command, so only a failed command or wrong
// data is a failure.
import * as assert from 'uvu/assert'
import { sleep } from '../sleep.ts'
import { until } from '../until.ts'
import { Initiator, statuses, writeCommand } from './iscsi-initiator.ts'

const blocks = 251
const progressWrites = 20
/** The pause between writes leaves the processors to the peers. */
const pauseMs = 20
const senseNotReady = 2
const statusBusy = 8

/** A load on a new LUN, which compares every read with a model of the content. */
export class IscsiLoad {
  readonly #uri: string
  readonly #name: string
  readonly #model = Buffer.alloc(blocks)
  readonly #running: Promise<void>
  #session: Initiator | null = null
  #isStopped = false
  #failure: unknown
  #writes = 0
  #sessions = 0

  /** `name` is that of an initiator that may log in at `uri` without CHAP. */
  constructor(uri: string, name: string) {
    this.#uri = uri
    this.#name = name
    this.#running = this.#run().catch(thrown => {
      this.#failure = thrown
    })
  }

  /** Waits until some more writes have completed. Throws if the load has failed. */
  async waitForProgress(): Promise<void> {
    const wanted = this.#writes + progressWrites
    await until(`writes to ${this.#uri}`, () => this.#writes >= wanted || Boolean(this.#failure))
    if (this.#failure) throw this.#failure
  }

  /** Ends the load, verifies all its blocks, and returns a summary. Throws if the load has failed. */
  async stop(): Promise<string> {
    this.#isStopped = true
    await this.#running
    try {
      if (this.#failure) throw this.#failure
      for (let block = 0; block < blocks; block++) await this.#verify(block)
    } finally {
      this.#session?.socket.destroy()
    }
    return `${this.#writes} writes over ${this.#sessions} sessions`
  }

  async #run(): Promise<void> {
    while (!this.#isStopped) {
      const [block, byte] = [this.#writes % blocks, 1 + (this.#writes % 255)]
      await this.#send(...writeCommand(block, byte))
      this.#model[block] = byte
      this.#writes++
      await this.#verify((block * 7) % blocks)
      await sleep(pauseMs)
    }
  }

  async #verify(block: number): Promise<void> {
    const data = await this.#send([0x28, 0, 0, 0, 0, block, 0, 0, 1])
    assert.ok(data.equals(Buffer.alloc(512, this.#model[block])), `block ${block} has wrong data`)
  }

  async #send(cdb: number[], transfer?: Buffer): Promise<Buffer> {
    for (;;) {
      this.#session ??= await this.#login()
      const reply = await this.#session.run(cdb, transfer).catch(() => null)
      if (reply?.status === statuses.good) return reply.data
      if (reply === null) {
        this.#session.socket.destroy()
        this.#session = null
        continue
      }
      // Initiators repeat a command in these two cases, without an error for the application.
      const isNotReady = reply.status === statuses.checkCondition && reply.data[4] === senseNotReady
      const failure = `status ${reply.status}, sense ${reply.data.toString('hex')}`
      assert.ok(isNotReady || reply.status === statusBusy, `${this.#uri} failed with ${failure}`)
      await sleep(pauseMs)
    }
  }

  async #login(): Promise<Initiator> {
    let session: Initiator | undefined
    await until(`a login at ${this.#uri}`, async () => {
      session = await Initiator.login(this.#uri, this.#name)
      return true
    })
    this.#sessions++
    return session!
  }
}
