// The expected content of a volume or a snapshot, for a client with one request at a time. It checks
// each read as it completes, so its memory does not grow with the length of the test.
import { decodeBlock, encodeBlock } from '../../helpers/clients/history.ts'
import { blockBytes } from '../../helpers/clients/nbd-socket.ts'

/** Every block that is written gets a value of its own, so a misplaced block is detected too. */
let lastValue = 0

/** One value per block, where 0 is a block of zeros. Offsets and lengths are in blocks. */
export class Image {
  readonly #values: number[]
  /** The writes to each block whose outcome is unknown. Each may take effect once, at any time. */
  readonly #unknown: number[][]
  readonly #watchers = new Set<Image>()

  constructor(blocks: number) {
    this.#values = new Array<number>(blocks).fill(0)
    this.#unknown = this.#values.map(() => [])
  }

  get blocks(): number {
    return this.#values.length
  }

  grow(blocks: number): void {
    while (this.blocks < blocks) {
      this.#values.push(0)
      this.#unknown.push([])
    }
  }

  copy(): Image {
    const copy = new Image(this.blocks)
    for (const [block, value] of this.#values.entries()) {
      copy.#values[block] = value
      copy.#unknown[block] = [...this.#unknown[block]!]
    }
    return copy
  }

  /**
   * Returns the image of a snapshot that `take` takes beside the client. It must have every write that
   * was acknowledged before the call, may have those during it, and must have no later one.
   */
  async capture(take: () => Promise<unknown>): Promise<Image> {
    const copy = this.copy()
    this.#watchers.add(copy)
    await take().finally(() => this.#watchers.delete(copy))
    return copy
  }

  /** Requires all further reads to return what the last ones did. Every block must have been read. */
  freeze(): void {
    for (const values of this.#unknown) values.length = 0
  }

  /** Writes new values through `send`, which returns whether the write was acknowledged. */
  write(first: number, count: number, send: (data: Buffer) => Promise<boolean>): Promise<boolean> {
    const values = Array.from({ length: count }, () => ++lastValue)
    return this.#change(first, values, () => send(Buffer.concat(values.map(encodeBlock))))
  }

  /** Like `write`, for a discard. */
  discard(first: number, count: number, send: () => Promise<boolean>): Promise<boolean> {
    return this.#change(first, new Array<number>(count).fill(0), send)
  }

  /** Throws unless `data` is a permitted result of a read at `first`. `name` labels the error. */
  check(name: string, first: number, data: Buffer): void {
    for (let at = 0; at < data.length; at += blockBytes) {
      const block = first + at / blockBytes
      const found = decodeBlock(data.subarray(at, at + blockBytes))
      if (found === this.#values[block]) continue
      if (!this.#settle(block, found)) {
        const permitted = [this.#values[block], ...this.#unknown[block]!].join(' or ')
        throw new Error(`wrong data: block ${block} of ${name} holds ${found}, not ${permitted}`)
      }
    }
  }

  async #change(first: number, values: number[], send: () => Promise<boolean>): Promise<boolean> {
    for (const image of [this, ...this.#watchers])
      for (const [at, value] of values.entries()) image.#unknown[first + at]!.push(value)
    if (!(await send())) return false
    for (const [at, value] of values.entries()) this.#settle(first + at, value)
    return true
  }

  /** Records that an unknown write has taken effect. Returns false if there is no such write. */
  #settle(block: number, value: number): boolean {
    const index = this.#unknown[block]!.indexOf(value)
    if (index < 0) return false
    this.#unknown[block]!.splice(index, 1)
    this.#values[block] = value
    return true
  }
}
